"""Computes digests of code objects, and finds out which names they read.

Formatting, comments and docstrings do not change the digest. It comes from the syntax tree of the function if the
source is available (see `syntax_trees.py`), and otherwise from the instructions.
"""

from __future__ import annotations

import dis
import re
from hashlib import sha256

from ..hashing import scalars
from . import syntax_trees

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import CodeType
    from typing import Any, Callable, Dict, FrozenSet, List, Optional, Set, Tuple

    # A module, the level of a relative import, and the attributes of the module that are used.
    Import = Tuple[str, int, Tuple[str, ...]]

# Instructions without effect on the result. Their number differs between versions of Python.
_WITHOUT_EFFECT = frozenset(("NOP", "CACHE", "EXTENDED_ARG", "PRECALL", "NOT_TAKEN"))
_JUMPS = frozenset(dis.hasjrel) | frozenset(dis.hasjabs)
_WITH_CONSTANT = frozenset(dis.hasconst)
# The lowest bit of their argument is a flag: whether the instruction adds a value for the following call.
_WITH_CALL_FLAG = frozenset(("LOAD_GLOBAL", "LOAD_ATTR", "LOAD_SUPER_ATTR"))
# Without CO_NOFREE (removed in 3.11) and CO_HAS_DOCSTRING (since 3.13).
_COUNTED_FLAGS = ~(0x40 | 0x4000000)
# Instructions that can stand between loading a name and loading an attribute of it.
_BETWEEN_LOADS = frozenset(("NOP", "CACHE", "EXTENDED_ARG", "PRECALL", "PUSH_NULL", "NOT_TAKEN"))
_ATTRIBUTE_LOADS = frozenset(("LOAD_ATTR", "LOAD_METHOD"))
_VALUE_LOADS = frozenset(("LOAD_CONST", "LOAD_FAST", "LOAD_GLOBAL", "LOAD_DEREF"))
# Attributes with docstrings and hints, in a string such as the argument of `getattr` or ``"{0.__doc__}"``.
_METADATA_IN_TEXT = re.compile(r"__(?:doc|annotations|orig_bases)__")
_CACHE_MAX = 20_000

# Caches by the id of a code object. The code object is stored too, so that its id is not reused.
_digests: Dict[int, Tuple[CodeType, bytes]] = {}
_instruction_digests: Dict[int, Tuple[CodeType, bytes]] = {}
_reads: Dict[int, Tuple[CodeType, Reads]] = {}


class Reads:
    """The names that a code object reads, including those of functions inside it.

    A name is stored with the attributes and keys that are read from it, for example ``("helpers", "deep", "f")``. See
    `_chain`.
    """

    __slots__ = ("names", "cells", "imports", "attributes", "identifiers", "only_called")

    def __init__(self) -> None:
        # Globals.
        self.names: Set[Tuple[str, ...]] = set()
        # Variables of enclosing functions.
        self.cells: Set[Tuple[str, ...]] = set()
        # Imports in the body of the function.
        self.imports: Set[Import] = set()
        # All attributes, of any object.
        self.attributes: Set[str] = set()
        # All names of any kind.
        self.identifiers: Set[str] = set()
        # Names and attributes that are only called. Without the source, this is empty.
        self.only_called: FrozenSet[str] = frozenset()


def digest(code: CodeType) -> bytes:
    """Returns the digest of a code object, 32 bytes."""
    cached = _digests.get(id(code))
    if cached is None:
        if len(_digests) > _CACHE_MAX:
            _digests.clear()
        tree = syntax_trees.tree_of(code)
        cached = _digests[id(code)] = (code, _digest_instructions(code) if tree is None else tree.digest())
    return cached[1]


def instruction_digest(code: CodeType) -> bytes:
    """Returns a digest of code in a package.

    It does not read the source, which changes only with the package's version.
    """
    cached = _instruction_digests.get(id(code))
    if cached is None:
        if len(_instruction_digests) > _CACHE_MAX:
            _instruction_digests.clear()
        cached = _instruction_digests[id(code)] = (code, _digest_instructions(code))
    return cached[1]


def reads(code: CodeType) -> Reads:
    """Returns the names that a code object reads."""
    cached = _reads.get(id(code))
    if cached is None:
        if len(_reads) > _CACHE_MAX:
            _reads.clear()
        found = Reads()
        tree = syntax_trees.tree_of(code)
        _collect_reads(code if tree is None else tree.code, {}, found)
        if tree is not None:
            found.only_called = tree.only_called_names()
        cached = _reads[id(code)] = (code, found)
    return cached[1]


def strings(code: CodeType) -> Set[str]:
    """Returns all string constants of a code object, including those of functions inside it."""
    found = {constant for constant in code.co_consts if type(constant) is str}
    for constant in code.co_consts:
        if hasattr(constant, "co_code"):
            found |= strings(constant)
    return found


def sets_attribute(code: CodeType, name: str) -> bool:
    """Returns whether a method sets an attribute of its own object.

    A private name also counts in a string or as a keyword, as in ``setattr(self, "_rows", rows)``.
    """
    if name[:1] == "_" and any(name in (one if type(one) is tuple else (one,)) for one in code.co_consts):
        return True
    if name not in code.co_names or not code.co_argcount:
        return False
    instructions = [one for one in dis.get_instructions(code) if one.opname not in _BETWEEN_LOADS]
    return any(
        store.opname == "STORE_ATTR" and store.argval == name and _loaded_variables(load)[-1:] == code.co_varnames[:1]
        for load, store in zip(instructions, instructions[1:])
    )


def _digest_instructions(code: CodeType) -> bytes:
    hasher = sha256(b"code")
    names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount + 2]
    signature: Tuple[Any, ...] = (
        code.co_name,
        code.co_argcount,
        getattr(code, "co_posonlyargcount", 0),
        code.co_kwonlyargcount,
    )
    signature += (code.co_flags & _COUNTED_FLAGS, names, code.co_freevars, code.co_cellvars)
    hasher.update(repr(signature).encode("utf-8", "surrogatepass"))
    instructions = [
        instruction for instruction in dis.get_instructions(code) if instruction.opname not in _WITHOUT_EFFECT
    ]
    index_at = _index_by_offset(instructions)
    for instruction in instructions:
        hasher.update(b"\n%b " % instruction.opname.encode())
        if instruction.opcode in _JUMPS:
            hasher.update(b"%d" % index_at(instruction.argval))
        elif instruction.opname == "KW_NAMES":
            # Some versions of Python do not include it in `dis.hasconst`.
            hasher.update(_encode_constant(code.co_consts[instruction.arg]))
        elif instruction.opcode in _WITH_CONSTANT:
            hasher.update(_encode_constant(instruction.argval))
        elif instruction.arg is not None:
            hasher.update(_encode_argument(instruction))
    for entry in _exception_table(code):
        row = (index_at(entry.start), index_at(entry.end), index_at(entry.target), entry.depth, entry.lasti)
        hasher.update(repr(row).encode())
    return hasher.digest()


def _index_by_offset(instructions: List[Any]) -> Callable[[int], int]:
    """Returns a function that converts an offset in the bytecode to the index of the next instruction that counts."""
    from bisect import bisect_left

    offsets = [instruction.offset for instruction in instructions]
    return lambda offset: bisect_left(offsets, offset)


def _exception_table(code: CodeType) -> Any:
    if not getattr(code, "co_exceptiontable", b""):
        return ()
    return dis.Bytecode(code).exception_entries  # type: ignore[attr-defined]


def _encode_argument(instruction: Any) -> bytes:
    value = instruction.argval
    if isinstance(value, str):
        flag = b"%d" % (instruction.arg & 1) if instruction.opname in _WITH_CALL_FLAG else b""
        return scalars.encode(value) + flag  # type: ignore[operator]
    if isinstance(value, tuple):
        return repr(value).encode("utf-8", "surrogatepass")
    return b"%d" % instruction.arg


def _encode_constant(value: Any) -> bytes:
    if hasattr(value, "co_code"):
        return b"C" + _digest_instructions(value)
    if type(value) is tuple:
        return b"(" + b",".join(map(_encode_constant, value)) + b")"
    if type(value) is frozenset:
        return b"{" + b",".join(sorted(map(_encode_constant, value))) + b"}"
    if type(value) is slice:
        return b"[" + b",".join(map(_encode_constant, (value.start, value.stop, value.step))) + b"]"
    return scalars.encode(value) or repr(value).encode()


def _collect_reads(code: CodeType, imported: Dict[str, Set[Import]], found: Reads) -> None:
    """Adds the names that a code object reads.

    :param imported: variables of enclosing functions that contain imported modules.
    """
    instructions = [
        instruction for instruction in dis.get_instructions(code) if instruction.opname not in _BETWEEN_LOADS
    ]
    # The global `__doc__` is an ordinary value. Only the attribute makes the docstrings of functions and classes count.
    reads_docstrings = any(one.argval == "__doc__" and one.opname != "LOAD_GLOBAL" for one in instructions)
    found.identifiers.update(name for name in code.co_names if name != "__doc__" or reads_docstrings)
    all_imported = dict(imported)
    for variable, imports in _collect_imports(instructions, found).items():
        all_imported[variable] = all_imported.get(variable, set()) | imports
    local_variables = set(code.co_varnames) | set(code.co_cellvars)
    for position, instruction in enumerate(instructions):
        if instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_CLASSDEREF", "LOAD_FROM_DICT_OR_GLOBALS"):
            if instruction.argval in all_imported:
                _add_imports(all_imported[instruction.argval], _chain(instructions, position), found)
            found.names.add((instruction.argval, *_chain(instructions, position)))
        elif _loaded_variables(instruction):
            variables = _loaded_variables(instruction)
            for index, variable in enumerate(variables):
                # If one instruction loads two variables, the attributes belong to the second.
                chain = _chain(instructions, position) if index == len(variables) - 1 else ()
                if variable in all_imported:
                    _add_imports(all_imported[variable], chain, found)
                elif variable in code.co_freevars and variable not in local_variables:
                    found.cells.add((variable, *chain))
        elif instruction.opname in _ATTRIBUTE_LOADS:
            found.attributes.add(instruction.argval)
        elif instruction.opname.startswith("FORMAT_") or instruction.argrepr == "%":
            # `f"{table}"` formats an object like a call of `format`.
            found.identifiers.add("format")
    for constant in code.co_consts:
        if hasattr(constant, "co_code"):
            _collect_reads(constant, all_imported, found)
        elif type(constant) in (str, tuple):
            found.identifiers.update(_METADATA_IN_TEXT.findall(str(constant)))


def _loaded_variables(instruction: Any) -> Tuple[str, ...]:
    """Returns the variables that an instruction loads. Since Python 3.13, one instruction can load two."""
    name = instruction.opname
    if "FAST" not in name and "DEREF" not in name and "CLOSURE" not in name or "LOAD_" not in name:
        return ()
    argument = instruction.argval
    variables = (argument,) if isinstance(argument, str) else tuple(argument or ())
    # STORE_FAST_LOAD_FAST stores the first variable.
    return variables[1:] if name.startswith("STORE_") else variables


def _chain(instructions: List[Any], position: int) -> Tuple[str, ...]:
    """Returns the attributes and keys that the code reads from the value that an instruction loads.

    Keys begin with ``[``. An attribute that is set begins with ``=``. For example, ``settings.model["rate"]`` gives
    ``("model", "[rate")``.
    """
    chain: List[str] = []
    at = position + 1
    while at < len(instructions):
        instruction = instructions[at]
        is_string = instruction.opname == "LOAD_CONST" and type(instruction.argval) is str
        key = instruction.argval if is_string else None
        if instruction.opname in _ATTRIBUTE_LOADS:
            chain.append(instruction.argval)
        elif key is not None and chain and chain[-1] == "get" and _is_whole_argument(instructions, at):
            # `settings.get("rate", 1)`. What is read from the result does not matter.
            return (*chain, "[" + key)
        elif key is not None and at + 1 < len(instructions) and _is_subscript(instructions[at + 1]):
            chain.append("[" + key)
            at += 1
        else:
            if instruction.opname == "STORE_ATTR":
                chain.append("=" + instruction.argval)
            break
        at += 1
    return tuple(chain)


def _is_whole_argument(instructions: List[Any], position: int) -> bool:
    """Returns whether a constant is certainly the first argument of a call, and not a part as in ``"rate_" + name``."""
    count = 1
    for instruction in instructions[position + 1 :]:
        name = instruction.opname
        if name in ("CALL", "CALL_METHOD"):
            return instruction.arg == count
        is_empty_container = name in ("BUILD_LIST", "BUILD_MAP") and instruction.arg == 0
        if count == 1 and (name in _VALUE_LOADS or is_empty_container):
            count = 2
        elif count == 1 or name != "LOAD_ATTR":
            break
    return False


def _is_subscript(instruction: Any) -> bool:
    return instruction.opname == "BINARY_SUBSCR" or instruction.opname == "BINARY_OP" and instruction.argrepr == "[]"


def _collect_imports(instructions: List[Any], found: Reads) -> Dict[str, Set[Import]]:
    """Adds the imports in the body of a function. Returns what each variable contains after them."""
    bound: Dict[str, Set[Import]] = {}
    for position, instruction in enumerate(instructions):
        if instruction.opname != "IMPORT_NAME":
            continue
        # The two instructions before it load the level and the names after `import`.
        level = _integer_at(instructions, position - 2)
        before = instructions[position - 1]
        imported_names = before.argval if before.opcode in _WITH_CONSTANT else None
        module = instruction.argval
        for name in imported_names or ():
            found.imports.add((module, level, (name,) if name != "*" else ()))
        for next_position in range(position + 1, len(instructions)):
            following = instructions[next_position]
            if following.opname == "IMPORT_FROM":
                target: Import
                if imported_names:
                    target = (module, level, (following.argval,))
                elif module.endswith("." + following.argval):
                    target = (module, level, ())
                else:
                    target = (module + "." + following.argval, level, ())
                variable = _next_stored_variable(instructions, next_position)
                if variable is not None:
                    bound.setdefault(variable, set()).add(target)
            elif following.opname in ("SWAP", "ROT_TWO", "POP_TOP", "COPY"):
                continue
            elif following.opname.startswith("STORE_"):
                if not imported_names and instructions[next_position - 1] is instruction:
                    # `import a.b` stores `a`. The code then reads `b` as an attribute of it.
                    top_level = module.split(".")[0] if not level else module
                    bound.setdefault(_stored_variable(following), set()).add((top_level, level, ()))
                    found.imports.add((module, level, ("",)))
                is_last = next_position + 1 >= len(instructions)
                if not imported_names or is_last or instructions[next_position + 1].opname != "IMPORT_FROM":
                    break
            else:
                break
    return bound


def _next_stored_variable(instructions: List[Any], position: int) -> Optional[str]:
    for instruction in instructions[position + 1 : position + 4]:
        if instruction.opname.startswith("STORE_"):
            return _stored_variable(instruction)
    return None


def _stored_variable(instruction: Any) -> str:
    return instruction.argval if isinstance(instruction.argval, str) else instruction.argval[0]


def _integer_at(instructions: List[Any], position: int) -> int:
    value = instructions[position].argval if position >= 0 else 0
    return value if isinstance(value, int) else 0


def _add_imports(imports: Set[Import], chain: Tuple[str, ...], found: Reads) -> None:
    for module, level, attributes in imports:
        found.imports.add((module, level, attributes + chain))
