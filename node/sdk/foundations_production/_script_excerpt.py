"""Makes a module from the definitions of a driver script that a stored object needs.

The script itself cannot be imported, because that would read its data and train again. Functions and classes keep
their source, so any version of Python can load them. The other globals that they use keep their present values.
"""

from __future__ import annotations

import ast
import dis
import os
import pickle
import sys
import tokenize
from types import CodeType, ModuleType
from typing import Any, Callable, Iterator

_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
_READS = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS")


class Excerpt:
    """Collects the names that are needed."""

    def __init__(self) -> None:
        self._module = "_script_" + os.urandom(8).hex()
        self._globals: dict[str, Any] = {}
        self._names: list[str] = []

    def add(self, script: ModuleType, name: str) -> str:
        """Adds a global of the script. Returns the name of the module that will have it."""
        self._globals = vars(script)
        if not os.path.isfile(self._globals.get("__file__") or ""):
            raise pickle.PicklingError("{} is defined at a prompt or in a notebook".format(name))
        self._need(name)
        return self._module

    def modules(self, dumps: Callable[[Any], bytes]) -> dict[str, bytes]:
        """The source of the module by its path. Empty if nothing was added.

        :param dumps: pickles a value. It may call `add`.
        """
        if not self._names:
            return {}
        with tokenize.open(self._globals["__file__"]) as file:
            lines = file.readlines()
        tree = ast.parse("".join(lines))
        bindings = list(_bindings(tree))
        pieces: list[tuple[int, str]] = []
        # The list grows in the loop.
        for name in self._names:
            pieces += self._pieces(name, [node for bound, node in bindings if bound == name], lines, dumps)
        head = ["from __future__ import annotations"] if "annotations" in _future_names(tree) else []
        source = [*head, "import pickle as __pickle__", *(text for _, text in sorted(pieces, key=lambda it: it[0]))]
        return {self._module + ".py": "\n".join([*source, ""]).encode()}

    def _need(self, name: str) -> None:
        if name in self._globals and name not in self._names and name not in ("__name__", "__annotations__"):
            self._names.append(name)

    def _pieces(
        self, name: str, nodes: list[Any], lines: list[str], dumps: Callable[[Any], bytes]
    ) -> Iterator[tuple[int, str]]:
        """The statements that give a global its value, each with its line in the script."""
        definitions = [node for node in nodes if isinstance(node, _DEFINITIONS)]
        if definitions[1:]:
            raise pickle.PicklingError("the script defines {} more than once".format(name))
        for node in definitions:
            first = min(one.lineno for one in (node, *node.decorator_list))
            text = ("if True:\n" if node.col_offset else "") + "".join(lines[first - 1 : node.end_lineno])
            for used in _read_names(compile(text, name, "exec", dont_inherit=True)):
                self._need(used)
            yield first, text
        for node in nodes:
            # `import a.b` also gives `a` an attribute.
            for alias in node.names if isinstance(node, ast.Import) else ():
                if alias.name.startswith(name + ".") and alias.name in sys.modules:
                    yield node.lineno, "import " + alias.name
        if not nodes or nodes[-1] not in definitions:
            # Without a node, the name comes from `import *`, or a function has set it and may have used a class.
            value = self._globals[name]
            is_of_script = getattr(value, "__module__", None) == self._globals["__name__"]
            line = nodes[-1].lineno if nodes else len(lines) + 1 if is_of_script else 0
            yield line, "{} = __pickle__.loads({!r})".format(name, dumps(value))


def _bindings(node: ast.AST) -> Iterator[tuple[str, ast.AST]]:
    """Each place outside of functions and classes that sets a name, in the order of the script."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, _DEFINITIONS):
            yield child.name, child
        elif isinstance(child, (ast.Import, ast.ImportFrom)):
            yield from ((alias.asname or alias.name.partition(".")[0], child) for alias in child.names)
        elif isinstance(child, ast.Name) and isinstance(child.ctx, ast.Store):
            yield child.id, child
        elif not isinstance(child, (ast.Lambda, ast.comprehension)):
            yield from _bindings(child)


def _read_names(code: CodeType) -> Iterator[str]:
    yield from (step.argval for step in dis.get_instructions(code) if step.opname in _READS)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _read_names(constant)


def _future_names(tree: ast.Module) -> list[str]:
    imports = [node for node in tree.body if isinstance(node, ast.ImportFrom) and node.module == "__future__"]
    return [alias.name for node in imports for alias in node.names]
