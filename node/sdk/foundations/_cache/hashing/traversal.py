"""Computes the digest of a value or a function from everything that it refers to.

A traversal describes each object that it reaches, adds it to a graph, and computes the digests of the graph. It also
collects what else the digest depends on, for example the packages of the objects.
"""

from __future__ import annotations

import os
from hashlib import sha256

from ..tracing.project_paths import project_of
from . import object_graph, scalars
from .object_graph import GraphNode, Node, UnhashableError
from .shared_objects import GlobalObjects
from .type_traits import is_mutable
from .watcher import Watcher

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import CodeType
    from typing import Any, Dict, FrozenSet, List, Optional, Set, Tuple

    from ..code.code_digest import CodeDigest

# Maximum number of objects. More take minutes, and are usually a mistake.
_NODES_MAX = 5_000_000
# Longer strings are not paths.
_PATH_LENGTH_MAX = 4096


class Traversal:
    """One traversal of the objects that a value or a function refers to.

    :param of_code: whether the root is code. Then all code that it uses is part of the graph, and is watched for
        changes. In a traversal of a value, functions and classes are nodes without children. Their digests are cached
        between calls.
    :param file: for code, the file that defines it.
    :param module: for code, the module that defines it.
    :param metadata: which metadata of code the program reads. See `code/code_metadata.py`.
    :param called_methods: for code, the names of all methods that may be called. None means that any method may be
        called.
    :param paths: collects the paths that are reached, by file name. None means that the content of the files is part of
        the digest.
    """

    def __init__(
        self,
        of_code: bool = False,
        file: str = "",
        module: str = "",
        metadata: FrozenSet[str] = frozenset(),
        called_methods: Optional[FrozenSet[str]] = None,
        paths: Optional[Dict[str, List[str]]] = None,
    ) -> None:
        self.of_code = of_code
        self.file = file
        self.module = module
        self.metadata = metadata
        self.called_methods = called_methods
        self.paths = paths
        # Methods that count only if something calls them.
        self.optional_methods: Set[str] = set()
        # Those of them that this code does not call, as (module, qualified name).
        self.omitted_methods: Set[Tuple[str, str]] = set()
        # How many references to each function only call it, by id.
        self.calls: Dict[int, int] = {}
        # The ids of the functions whose docstrings and hints can be read. None means all.
        self.passed_functions: Optional[FrozenSet[int]] = None
        # Objects that are known to have content, by id.
        self.hashable_objects: Dict[int, object] = {}
        # All names that the code uses, and all strings in it. The strings may be names of files.
        self.identifiers: Set[str] = set()
        self.strings: Set[str] = set()
        # The code objects of the functions that were reached: a set for this traversal, and one for each traversal that
        # it started.
        self.code_objects: List[Set[CodeType]] = [set()]
        # Functions with `functools.lru_cache`. They may contain results from before the call.
        self.lru_caches: List[Any] = []
        self.packages: Set[str] = set()
        # Packages whose functions are called. They may call functions that the project has registered there.
        self.called_packages: Set[str] = set()
        # Classes of packages that the code uses.
        self.package_classes: List[type] = []
        # Mutable objects that code reads from globals.
        self.global_objects = GlobalObjects()
        # The digests that `fnode cache why` compares, by (kind, name).
        self.parts: Dict[Tuple[str, str], bytes] = {}
        # Digests of functions and classes that were reached from a value.
        self.code_digests: List[CodeDigest] = []
        self.watcher = Watcher()
        # Whether the current object must be watched. It need not be if an object around it is compared as a whole.
        self.is_watching = of_code
        # In a value: the index of each mutable object by id, and the further references to them, as (index of the
        # object, index of the parent, position). See `shared_objects.py`.
        self.mutable_objects: Dict[int, int] = {}
        self.repeated_references: List[Tuple[int, int, int]] = []
        self._path_digests: Dict[int, bytes] = {-1: b"root"}
        # The graph: its nodes, their digests, and the index of each object by id.
        self.nodes: List[GraphNode] = []
        self.node_digests: List[bytes] = []
        self.indices: Dict[int, int] = {}
        # The objects in the order of `indices`. They must not be deleted, because their ids would be reused.
        self.objects: List[object] = []
        self._pending: List[Tuple[int, Node]] = []
        self._root_name = ""

    def digest(self, root: object, name: str = "") -> bytes:
        """Returns the digest of a value or a function. Call this once.

        :param name: how error messages name the root.
        :raises UnhashableError: an object has no content. The text contains the path to it.
        """
        self._root_name = name
        reference = self._add(root, -1, 0)
        if type(reference) is bytes:
            return sha256(b"atom" + reference).digest()
        while self._pending:
            index, node = self._pending.pop()
            graph_node = self.nodes[index]
            self.is_watching = node.watches_children
            graph_node.children = [self._add(child, index, position) for position, child in enumerate(node.children)]
            graph_node.unordered_children = [self._add(child, index, -1) for child in node.unordered_children]
        try:
            digests = object_graph.digest_nodes(self.nodes)
        except object_graph.AmbiguousCycleError:
            raise UnhashableError("{} contains thousands of objects that refer to each other".format(name)) from None
        self.node_digests = digests
        for index, graph_node in enumerate(self.nodes):
            if graph_node.label is not None:
                is_code = graph_node.label[0] in ("function", "class")
                self.parts.setdefault(
                    graph_node.label, self._digest_without_callees(index, digests) if is_code else digests[index]
                )
        return digests[reference]

    def _digest_without_callees(self, index: int, digests: List[bytes]) -> bytes:
        """Returns the digest of a function or class without the functions and classes that it uses.

        So `fnode cache why` names the function that was edited, and not all functions that call it.
        """
        hasher = sha256()
        visited = {index}
        pending: List[Any] = [index]
        while pending:
            current = pending.pop()
            if type(current) is bytes:
                hasher.update(b"a" + current)
                continue
            node = self.nodes[current]
            hasher.update(b"n%x:%b%x," % (len(node.content), node.content, len(node.children)))
            hasher.update(
                b"".join(sorted(child if type(child) is bytes else digests[child] for child in node.unordered_children))
            )
            for child in reversed(node.children):
                if type(child) is bytes:
                    pending.append(child)
                elif self.nodes[child].label is None and child not in visited:
                    visited.add(child)
                    pending.append(child)
        return hasher.digest()

    def _add(self, value: object, parent: int, position: int) -> Any:
        """Adds a child of a node. Returns its encoded bytes if it is a scalar, else its index."""
        if type(value) is Node:
            return self._add_node(value, parent, position)
        encoded = scalars.encode(value)
        if encoded is not None:
            if self.of_code and type(value) is str:
                self.strings.add(value)
                return self._encode_project_path(value) or encoded
            return encoded
        index = self.indices.get(id(value))
        if index is not None:
            if id(value) in self.mutable_objects:
                self.repeated_references.append((index, parent, position))
            return index
        if len(self.nodes) > _NODES_MAX:
            raise UnhashableError(
                "{} contains more than {} objects".format(self._path_text(parent, position), _NODES_MAX)
            )
        # The describers start traversals of their own.
        from .describers import describe

        is_watching = self.is_watching
        try:
            node = describe(value, self)
        except UnhashableError as error:
            raise UnhashableError("{} {}".format(self._path_text(parent, position), error)) from None
        node.watches_children = node.watches_children and is_watching
        self.objects.append(value)
        self.indices[id(value)] = len(self.nodes)
        if not self.of_code and is_mutable(type(value)):
            self.mutable_objects[id(value)] = len(self.nodes)
        return self._add_node(node, parent, position)

    def _add_node(self, node: Node, parent: int, position: int) -> int:
        if not self.is_watching:
            node.watches_children = False
        index = len(self.nodes)
        self.nodes.append(GraphNode(node, parent, position))
        self._pending.append((index, node))
        return index

    def _encode_project_path(self, text: str) -> Optional[bytes]:
        """Encodes a string in code that is a path in the project, such as ``os.path.dirname(__file__)``.

        The path is encoded relative to the project, so that it is equal in another checkout. Returns None for other
        strings.
        """
        if text[:1] != os.sep or len(text) > _PATH_LENGTH_MAX or not self.file:
            return None
        base, name = project_of(self.file, self.module).relative(text, False)
        return scalars.with_length(b"p", name.encode("utf-8", "surrogatepass")) if base == "project" else None

    def path_digest(self, index: int) -> bytes:
        """Returns a digest of the path from the root to a node. It is empty if a set is on this path."""
        return self.child_path_digest(self.nodes[index].parent, self.nodes[index].position)

    def child_path_digest(self, parent: int, position: int) -> bytes:
        """Returns a digest of the path from the root to a child of a node. It is empty if a set is on this path."""
        ancestor, missing = parent, []
        while ancestor not in self._path_digests:
            missing.append(ancestor)
            ancestor = self.nodes[ancestor].parent
        for index in reversed(missing):
            self._path_digests[index] = self._extend_path(self.nodes[index].parent, self.nodes[index].position)
        return self._extend_path(parent, position)

    def _extend_path(self, parent: int, position: int) -> bytes:
        parent_path = self._path_digests[parent]
        return sha256(parent_path + b"%d" % position).digest() if parent_path and position >= 0 else b""

    def _path_text(self, parent: int, position: int) -> str:
        """Returns the path to a child for error messages, for example ``argument `model`.encoder[2]``."""
        steps = []
        while parent >= 0:
            node = self.nodes[parent]
            if position < 0:
                steps.append("{…}")
            elif node.child_names is None:
                steps.append("[{}]".format(position))
            else:
                steps.append(node.child_names[position])
            parent, position = node.parent, node.position
        return self._root_name + "".join(reversed(steps))
