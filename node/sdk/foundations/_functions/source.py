"""The top-level statements of a Python file, and what each one does with names."""

from __future__ import annotations

import ast
import re
import warnings
import zlib
from functools import lru_cache
from typing import Any, Collection, Dict, Iterator, List, Optional, Set, Tuple

# A name with its attributes, such as ``("config", "Model", "size")``.
Chain = Tuple[str, ...]

_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
_SCOPES = (*_FUNCTIONS, ast.ClassDef, ast.Lambda, ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_MUTATORS = {"update", "append", "extend", "add", "insert", "setdefault", "pop", "clear"}
# Calls that train, ask the user, or replace files. Jobs get their results, and must not repeat them.
_WORK = re.compile(
    r"(os\.(remove|rename|replace)|shutil\.(copy\w*|move)|(.*\.)?(fit|fit_transform|backward|input|getpass|rmtree|unlink|dump"
    r"|save|savez|savetxt|savefig|to_csv|to_parquet|to_pickle|write_text|write_bytes))"
)


class Statement:
    """A statement, or several that share a line."""

    def __init__(self, nodes: List[Any], lines: List[bytes]) -> None:
        self.node = nodes[0]
        self.first, self.last = _first_line(nodes[0]), nodes[-1].end_lineno
        self.text = b"\n".join(lines[self.first - 1 : self.last]).decode("utf-8", "replace")
        self.digest = zlib.crc32(self.text.encode())
        self.is_definition = isinstance(self.node, (*_FUNCTIONS, ast.ClassDef))
        # The statement at the top level of which this is a part.
        self.whole = self
        # `has_work` includes the bodies of functions.
        self.is_main_block = self.is_work = self.has_work = self.opens_for_writing = False
        # The globals that it sets, those among them that it defines, and where imported ones come from.
        self.binds: Set[str] = set()
        self.defines: List[str] = []
        self.imports: Dict[str, Tuple[str, Optional[str]]] = {}
        # The names that it reads at once. The other sets include the bodies of its functions.
        self.needs: Set[str] = set()
        self.reads: Set[Chain] = set()
        self.calls: Set[Chain] = set()
        self.stores: Set[Chain] = set()
        self.changes: Set[Chain] = set()
        self.strings: Set[str] = set()
        pending = [(node, True, True) for node in nodes]
        while pending:
            node, is_global, is_run = pending.pop()
            self._note_names(node, is_global, is_run)
            if isinstance(node, ast.Call):
                self._note_call(node, is_run)
            is_function = isinstance(node, (*_FUNCTIONS, ast.Lambda))
            for child in _children(node):
                is_body = is_function and (isinstance(child, ast.stmt) or child is node.body)
                pending.append((child, is_global and not isinstance(node, _SCOPES), is_run and not is_body))

    def _note_names(self, node: Any, is_global: bool, is_run: bool) -> None:
        is_store = isinstance(getattr(node, "ctx", None), (ast.Store, ast.Del))
        if isinstance(node, ast.Name) and is_store:
            self.binds.update([node.id] * is_global)
        elif isinstance(node, (ast.Name, ast.Attribute, ast.Subscript)):
            chain = _chain(node)
            self.needs.update(chain[:is_run])
            self.reads.add(chain)
            if is_store:
                self.stores.update([chain] * isinstance(node, ast.Attribute))
                self.changes.add(chain[:-1])
        elif isinstance(node, (*_FUNCTIONS, ast.ClassDef)) and is_global:
            self.binds.add(node.name)
            self.defines.append(node.name)
        elif isinstance(node, ast.Global):
            self.stores.update((name,) for name in node.names)
        elif isinstance(node, (ast.Import, ast.ImportFrom)):
            imports = dict(_imports(node))
            self.imports.update(imports)
            self.binds.update(imports if is_global else ())
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            self.strings.add(node.value)
        elif isinstance(node, ast.If) and is_global:
            words = {getattr(part, "id", getattr(part, "value", None)) for part in ast.walk(node.test)}
            self.is_main_block |= words >= {"__name__", "__main__"}

    def _note_call(self, node: ast.Call, is_run: bool) -> None:
        chain = _chain(node.func)
        self.calls.add(chain)
        if chain[-1] in _MUTATORS:
            self.changes.add(chain[:-1])
        if chain == ("setattr",) and node.args:
            self.stores.add((*_chain(node.args[0]), "*"))
        elif chain == ("globals",):
            self.stores.add(("*",))
        modes = {getattr(it, "value", None) for it in (*node.args, *(keyword.value for keyword in node.keywords))}
        writes = not modes.isdisjoint(("w", "wb", "w+", "a", "x"))
        opens = writes and chain[-1] in ("open", "File")
        works = bool(_WORK.fullmatch(".".join(chain))) or (writes and chain[-1].endswith("memmap"))
        self.has_work |= opens or works
        if is_run and not self.is_definition:
            self.opens_for_writing |= opens
            self.is_work |= works


class Source:
    """The statements of a file. Those in the body of a class are found as ``Class.name``."""

    def __init__(self, text: bytes) -> None:
        self.checksum = zlib.crc32(text)
        self._lines = text.splitlines()
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            self.statements = self._group(ast.parse(text).body)
        self._by_name: Dict[str, List[Statement]] = {}
        for statement in (part for whole in self.statements for part in self._parts(whole)):
            changed = () if statement.is_definition else {chain[0] for chain in statement.changes if chain}
            for name in statement.binds.union(changed):
                self._by_name.setdefault(name, []).append(statement)
            if isinstance(statement.node, ast.ClassDef):
                for inner in self._group([it for it in statement.node.body if not isinstance(it, _FUNCTIONS)]):
                    inner.whole = statement
                    for name in inner.binds:
                        self._by_name.setdefault(f"{statement.node.name}.{name}", []).append(inner)

    def _parts(self, whole: Statement) -> List[Statement]:
        """Divides ``a, b = 1, 2``."""
        sides: Any = [*whole.node.targets, whole.node.value] if isinstance(whole.node, ast.Assign) else []
        if list(map(type, sides)) != [ast.Tuple] * 2 or len(sides[0].elts) != len(sides[1].elts) or ";" in whole.text:
            return [whole]
        parts = []
        for target, value in zip(sides[0].elts, sides[1].elts):
            part = Statement([ast.copy_location(ast.Assign([target], value), value)], self._lines)
            if part.first == part.last:
                part.digest = zlib.crc32(self._lines[part.first - 1][value.col_offset : value.end_col_offset])
            part.whole = whole
            parts.append(part)
        return parts

    def _group(self, nodes: List[Any]) -> List[Statement]:
        groups: List[List[Any]] = []
        for node in nodes:
            if not groups or groups[-1][-1].end_lineno < _first_line(node):
                groups.append([])
            groups[-1].append(node)
        return [Statement(group, self._lines) for group in groups]

    def of_name(self, name: str) -> List[Statement]:
        """The statements that set or change a global."""
        return self._by_name.get(name, [])

    def at(self, lines: Collection[int]) -> List[Statement]:
        """The statements with these lines."""
        return [it for it in self.statements if any(it.first <= line <= it.last for line in lines)]

    def omitted(self, submitting: Collection[int]) -> List[Statement]:
        """The statements of a script that are no set-up: the main block, work, the statements with these digests, and
        all that need what these have made."""
        found = []
        missing: Set[str] = set()
        code: Set[str] = set()
        work = self._work()
        for it in self.statements:
            if it.is_main_block or it in work or it.digest in submitting or it.needs & missing:
                found.append(it)
                touched = {chain[0] for chain in it.calls | it.changes if chain and self.of_name(chain[0])}
                missing |= (it.binds | (touched & it.needs)) - code
            else:
                missing -= it.binds
                code |= it.binds & {*it.imports, *it.defines}
        return found

    def _work(self) -> Set[Statement]:
        """The statements that do work. A main block shows that the rest of the script is meant to run again."""
        if any(it.is_main_block for it in self.statements):
            return set()
        functions = {it.node.name: it for it in self.statements if isinstance(it.node, _FUNCTIONS)}
        found = {name for name, it in functions.items() if it.has_work}
        while more := {name for name, it in functions.items() if any(call[0] in found for call in it.calls)} - found:
            found |= more
        used = {chain[0] for it in self.statements if it.is_definition for chain in it.reads}
        work = set()
        for it in self.statements:
            # A job needs its own log file if a function writes to it.
            writes = it.opens_for_writing and (isinstance(it.node, ast.With) or not it.binds & used)
            if it.is_work or writes or (it.needs & found and not it.is_definition):
                work.add(it)
        return work


@lru_cache(maxsize=1024)
def parse(text: bytes) -> Optional[Source]:
    """None if the text is no Python."""
    try:
        return Source(text)
    except (SyntaxError, ValueError, RecursionError):
        return None


def _first_line(node: Any) -> int:
    return int(min(it.lineno for it in (node, *getattr(node, "decorator_list", ()))))


def _chain(node: Any) -> Chain:
    """An item, and a beginning that is no name, are empty strings."""
    if isinstance(node, (ast.Attribute, ast.Subscript)):
        return (*_chain(node.value), getattr(node, "attr", ""))
    return (getattr(node, "id", ""),)


def _children(node: Any) -> Iterator[Any]:
    """Leaves out the beginning of a chain, so that ``a.b`` is no use of the whole of ``a``."""
    if not isinstance(node, (ast.Attribute, ast.Subscript)):
        yield from ast.iter_child_nodes(node)
        return
    if isinstance(node, ast.Subscript):
        yield node.slice
    yield from (
        _children(node.value) if isinstance(node.value, (ast.Attribute, ast.Subscript, ast.Name)) else [node.value]
    )


def _imports(node: Any) -> Iterator[Tuple[str, Tuple[str, Optional[str]]]]:
    for alias in node.names:
        if isinstance(node, ast.ImportFrom):
            yield alias.asname or alias.name, ("." * node.level + (node.module or ""), alias.name)
        else:
            top = alias.name.partition(".")[0]
            yield alias.asname or top, (alias.name if alias.asname else top, None)
