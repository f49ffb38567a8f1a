"""Computes digests of functions from their syntax trees, without formatting, comments, docstrings and type hints.

The bytecode is what runs. So a tree is used only if the file still compiles to the bytecode that was loaded. To find
the tree of a code object, each file is compiled twice:

1. The unchanged source gives the same code objects as the import.
2. The normalized tree gives similar code objects. In it, each function has a number instead of its line number.

Both results are compared by their structure. The number then leads from the code object to the tree.
"""

from __future__ import annotations

import ast
import os
import warnings
from functools import lru_cache
from hashlib import sha256

from ..hashing import scalars

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import CodeType
    from typing import Any, Dict, FrozenSet, List, Optional, Tuple

_FUNCTION_NODES = (ast.FunctionDef, ast.AsyncFunctionDef)
# Fields of the tree without effect on the result. `ctx` follows from the position of a name.
_IGNORED_FIELDS = frozenset(("ctx", "type_comment", "kind", "type_ignores"))


class Tree:
    """The normalized syntax tree of a function, and the code object that it compiles to."""

    __slots__ = ("code", "_node", "_digest")

    def __init__(self, code: CodeType, node: ast.AST) -> None:
        self.code = code
        self._node: Any = node
        self._digest: Optional[bytes] = None

    def digest(self) -> bytes:
        """Returns the digest of the function, 32 bytes. Decorators and default arguments are not part of it."""
        if self._digest is None:
            pieces: List[bytes] = [type(self._node).__name__.encode()]
            _encode_parameters(self._node.args, pieces)
            _encode(getattr(self._node, "name", None), pieces)
            _encode(self._node.body, pieces)
            self._digest = sha256(b"".join(pieces)).digest()
        return self._digest

    def inner_docs_and_hints(self) -> Tuple[List[str], List[str]]:
        """Returns the docstrings and hints of the definitions inside the function, and the names in these hints."""
        inner: List[Any] = [node for node in ast.walk(self._node) if node is not self._node]
        docstrings = [node.removed_docstring for node in inner if hasattr(node, "removed_docstring")]
        hints = [hint for node in inner for hint in getattr(node, "removed_hints", ())]
        # With `from __future__ import annotations`, the fields of a class have only strings.
        hints += [node.annotation for node in inner if isinstance(node, ast.AnnAssign)]
        names = [_dotted_name(part) for hint in filter(None, hints) for part in ast.walk(hint)]
        return [*docstrings, *(ast.dump(hint) if hint else "" for hint in hints)], names

    def only_called_names(self) -> FrozenSet[str]:
        """Returns the names and attributes that the function calls, and uses in no other way."""
        nodes: List[Any] = list(ast.walk(self._node))
        called = {node.func for node in nodes if isinstance(node, ast.Call)}
        names = {node: getattr(node, "attr", getattr(node, "id", "")) for node in nodes}
        return frozenset(names[node] for node in called) - {names[node] for node in nodes if node not in called}

    def only_unpacks(self, variables: Tuple[str, ...]) -> bool:
        """Returns whether the function uses these variables only after ``*`` or ``**``."""
        nodes: List[Any] = list(ast.walk(self._node))
        unpacked = {node.value for node in nodes if isinstance(node, ast.Starred)}
        unpacked |= {node.value for node in nodes if isinstance(node, ast.keyword) and node.arg is None}
        return all(node in unpacked for node in nodes if isinstance(node, ast.Name) and node.id in variables)


def _dotted_name(node: Any) -> str:
    if isinstance(node, ast.Attribute):
        return _dotted_name(node.value) + "." + node.attr
    return node.value if type(getattr(node, "value", None)) is str else getattr(node, "id", "")


# By the path of a file.
_trees: Dict[str, Dict[CodeType, Tree]] = {}


def tree_of(code: CodeType) -> Optional[Tree]:
    """Returns the syntax tree of a code object, or None if the source is missing or has changed since the import."""
    path = code.co_filename
    trees = _trees.get(path)
    if trees is None:
        trees = _trees[path] = _read_trees(path)
    elif code not in trees and trees:
        # The file may have been edited and imported again.
        trees.update(_read_trees(path))
    return trees.get(code)


def file_digest(path: str, with_docs_and_hints: bool = False) -> Optional[bytes]:
    """Returns the digest of a whole Python file, or None if it cannot be parsed."""
    try:
        with open(path, "rb") as file:
            tree = ast.parse(file.read(), path)
    except (OSError, SyntaxError, ValueError, RecursionError):
        return None
    if not with_docs_and_hints:
        _Normalizer().normalize(tree)
    pieces: List[bytes] = []
    _encode(tree, pieces)
    return sha256(b"".join(pieces)).digest()


@lru_cache(maxsize=4096)
def has_call(text: str, names: FrozenSet[str]) -> bool:
    """Returns whether Python code may call a function with one of these names, with arguments."""
    if not any(name in text for name in names):
        return False
    try:
        nodes = list(ast.walk(ast.parse(text)))
    except (SyntaxError, ValueError, RecursionError):
        return True
    names |= {node.asname for node in nodes if isinstance(node, ast.alias) and node.asname and node.name in names}
    functions = (node.func for node in nodes if isinstance(node, ast.Call) and (node.args or node.keywords))
    return any(getattr(function, "attr", getattr(function, "id", None)) in names for function in functions)


def _read_trees(path: str) -> Dict[CodeType, Tree]:
    trees: Dict[CodeType, Tree] = {}
    try:
        text = _read_source(path)
        if text is None:
            return trees
        with warnings.catch_warnings():
            # The compiler has already shown its warnings at the import.
            warnings.simplefilter("ignore")
            original = compile(text, path, "exec", dont_inherit=True)
            tree = ast.parse(text, path)
            functions = _Normalizer().normalize(tree)
            normalized = compile(tree, path, "exec", dont_inherit=True)
            _match(original, normalized, functions, trees)
            if _is_cell(path):
                # A notebook compiles each statement alone. The bytecode is different if the compiler sees an import.
                alone = ast.parse(text, path)
                alone.body = [node for node in alone.body if not isinstance(node, (ast.Import, ast.ImportFrom))]
                _match(compile(alone, path, "exec", dont_inherit=True), normalized, functions, trees)
    except (OSError, SyntaxError, ValueError, RecursionError):
        # Without a tree, the caller uses the bytecode.
        return trees
    return trees


def _is_cell(path: str) -> bool:
    return path.startswith("<") or not os.path.exists(path)


def _read_source(path: str) -> Any:
    if not _is_cell(path):
        with open(path, "rb") as file:
            return file.read()
    import sys

    # The source of notebook cells is in the cache of `linecache`.
    lines = sys.modules["linecache"].cache.get(path) if "linecache" in sys.modules else None
    return "".join(lines[2]) if lines and len(lines) > 2 else None


def _match(
    original: CodeType, normalized: CodeType, functions: Dict[int, ast.AST], trees: Dict[CodeType, Tree]
) -> None:
    """Adds the tree of a code object and of all functions inside it. Both code objects have the same structure."""
    node = functions.get(normalized.co_firstlineno)
    if node is not None and normalized.co_name in (getattr(node, "name", "<lambda>"), "<lambda>"):
        trees[original] = Tree(normalized, node)
    inner = [constant for constant in original.co_consts if hasattr(constant, "co_code")]
    normalized_inner = [constant for constant in normalized.co_consts if hasattr(constant, "co_code")]
    if [code.co_name for code in inner] == [code.co_name for code in normalized_inner]:
        for code, normalized_code in zip(inner, normalized_inner):
            _match(code, normalized_code, functions, trees)


class _Normalizer:
    """Removes docstrings and type hints of functions from a tree, and replaces line numbers by numbers of functions."""

    def __init__(self) -> None:
        self._functions: Dict[int, ast.AST] = {}

    def normalize(self, tree: ast.AST) -> Dict[int, ast.AST]:
        """Changes the tree. Returns its functions by their numbers."""
        pending: List[Tuple[ast.AST, int, bool]] = [(tree, 1, False)]
        while pending:
            node, number, is_in_function = pending.pop()
            if isinstance(node, (*_FUNCTION_NODES, ast.Lambda)):
                # The number 1 is for code outside of functions.
                number = len(self._functions) + 2
                self._functions[number] = node
                is_in_function = True
                self._remove_hints(node)
            elif isinstance(node, ast.ClassDef):
                number, is_in_function = 1, False
            if isinstance(node, (*_FUNCTION_NODES, ast.Module, ast.ClassDef)):
                _remove_docstring(node)
            if is_in_function and isinstance(getattr(node, "body", None), list):
                self._simplify_assignments(node)
            if "lineno" in node._attributes:
                node.lineno = node.end_lineno = number  # type: ignore[attr-defined]
                node.col_offset = node.end_col_offset = 0  # type: ignore[attr-defined]
            pending.extend((child, number, is_in_function) for child in ast.iter_child_nodes(node))
        return self._functions

    def _remove_hints(self, function: Any) -> None:
        parameters = function.args
        function.removed_hints = [getattr(function, "returns", None)]
        for parameter in (
            *parameters.posonlyargs,
            *parameters.args,
            *parameters.kwonlyargs,
            parameters.vararg,
            parameters.kwarg,
        ):
            if parameter is not None:
                function.removed_hints.append(parameter.annotation)
                parameter.annotation = None
        if not isinstance(function, ast.Lambda):
            function.returns = None

    def _simplify_assignments(self, node: Any) -> None:
        """Replaces ``x: int = 1`` by ``x = 1``.

        Without a value, ``x: int`` stays, because it makes `x` a local variable.
        """
        for field in ("body", "orelse", "finalbody"):
            statements = getattr(node, field, None) or ()
            for position, statement in enumerate(statements):
                if isinstance(statement, ast.AnnAssign):
                    if statement.value is not None:
                        statements[position] = ast.Assign([statement.target], statement.value, lineno=1, col_offset=0)
                    else:
                        statement.annotation = ast.Constant(None, lineno=1, col_offset=0)


def _remove_docstring(node: Any) -> None:
    node.removed_docstring = ""
    if node.body and isinstance(node.body[0], ast.Expr):
        value = node.body[0].value
        if isinstance(value, ast.Constant) and isinstance(value.value, str):
            node.removed_docstring = value.value
            del node.body[0]
    if not node.body and not isinstance(node, ast.Module):
        node.body.append(ast.Pass(lineno=1, col_offset=0))


def _encode_parameters(parameters: Any, pieces: List[bytes]) -> None:
    # Without the default arguments. Their values are part of the key, and not their text.
    for field in ("posonlyargs", "args", "vararg", "kwonlyargs", "kwarg"):
        _encode(getattr(parameters, field), pieces)


def _encode(value: Any, pieces: List[bytes]) -> None:
    """Encodes a part of a tree. Different parts never give the same bytes."""
    if isinstance(value, ast.AST):
        if isinstance(value, ast.Set) and all(type(getattr(element, "value", None)) is str for element in value.elts):
            # Some compilers of Python store a set of strings in an order that is different in each process.
            value = ast.Set(sorted(value.elts, key=lambda element: element.value))  # type: ignore[attr-defined]
        pieces.append(b"(" + type(value).__name__.encode())
        for name in value._fields:
            if name not in _IGNORED_FIELDS:
                _encode(getattr(value, name, None), pieces)
        pieces.append(b")")
    elif type(value) is list:
        pieces.append(b"[%d" % len(value))
        for element in value:
            _encode(element, pieces)
    else:
        pieces.append(_encode_constant(value))


def _encode_constant(value: Any) -> bytes:
    if type(value) in (tuple, frozenset):
        elements = sorted(map(_encode_constant, value)) if type(value) is frozenset else map(_encode_constant, value)
        return b"{%b}" % b",".join(elements)
    return scalars.encode(value) or repr(value).encode("utf-8", "surrogatepass")
