"""The file format of a cached result: a header, a pickle, and the large buffers of the result.

Arrays are buffers. They are not part of the pickle, so that they can be mapped into memory instead of being read.

The format is:

1. the bytes ``FNV1``
2. the length of the header (u32, little endian)
3. the header in JSON
4. the pickle
5. the buffers, each at a multiple of 64 bytes

Offsets in the header count from the start of the container.
"""

from __future__ import annotations

import io
import pickle
import struct
import sys
from functools import lru_cache
from json import dumps, loads

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, BinaryIO, Callable, Dict, List, Optional, Sequence, Set, Tuple

    # Returns a reference to an object that the pickle must not contain, or None for all other objects.
    ReferenceTo = Callable[[Any], Any]

_MAGIC = b"FNV1"
_KIND = "pickle5"
# The size of a cache line. Vector instructions need this alignment.
_ALIGNMENT = 64
_PREFIX = struct.Struct("<4sI")
# The header has a line for each function, argument and package. A longer header is damaged.
_HEADER_BYTES_MAX = 16 << 20
# How much of the buffers is searched for paths.
_SEARCHED_BYTES = 4 << 20


class DamagedContainerError(Exception):
    """These bytes are not a complete container."""


class NotStorableError(Exception):
    """A result, or an effect of a call, cannot be stored. The text says why."""

    # Whether the reason is a function or a class that cannot be pickled.
    is_caused_by_code = False


class Container:
    """A container that is ready to be written. Its buffers are not copied."""

    def __init__(self, pieces: List[Any]) -> None:
        self._pieces = pieces
        # The size in bytes.
        self.bytes = sum(len(piece) if isinstance(piece, bytes) else piece.nbytes for piece in pieces)

    def write_to(self, file: BinaryIO) -> None:
        """Writes the container to a file."""
        for piece in self._pieces:
            file.write(piece)

    def joined(self) -> bytes:
        """Returns a copy of the whole container."""
        return b"".join(self._pieces)


class PickledValue:
    """A pickle and its large buffers.

    The buffers belong to the value, so the value must not change before they are written.
    """

    __slots__ = ("data", "buffers", "has_references", "paths", "is_plain")

    def __init__(self, pickler_class: Any, value: Any, reference_to: Optional[ReferenceTo]) -> None:
        self.buffers: List[memoryview] = []
        self.has_references = False
        # The `pathlib` paths in the value.
        self.paths: List[str] = []
        # Whether it contains no code of functions. `cloudpickle` stores code.
        self.is_plain = True
        file = io.BytesIO()
        cls = _with_tables(pickler_class) if "datasets.table" in sys.modules else pickler_class
        cls = cls if reference_to is None else self._with_references(cls, reference_to)
        cls(file, protocol=5, buffer_callback=self._add_buffer).dump(value)
        self.data = file.getvalue()

    def _with_references(self, pickler_class: Any, reference_to: ReferenceTo) -> Any:
        pickled = self

        class PicklerWithReferences(pickler_class):  # type: ignore[misc]
            def persistent_id(self, value: Any) -> Any:
                if type(value).__name__ == "PosixPath":
                    pickled.paths.append(str(value))
                reference = reference_to(value)
                pickled.has_references = pickled.has_references or reference is not None
                return reference

        return PicklerWithReferences

    def _add_buffer(self, buffer: pickle.PickleBuffer) -> bool:
        view = buffer.raw()
        if view.nbytes < _ALIGNMENT:
            # Small buffers stay in the pickle, because the alignment would waste more space.
            return True
        self.buffers.append(view)
        return False

    @property
    def bytes(self) -> int:
        """The size in bytes."""
        return len(self.data) + sum(view.nbytes for view in self.buffers)

    def contains(self, text: str) -> bool:
        """Returns whether a string or a path in the value contains a text."""
        encoded = text.encode("utf-8", "surrogatepass")
        return any(encoded in data for data in self._texts())

    def _texts(self) -> List[Any]:
        # Tables keep their strings in buffers.
        starts = [bytes(view[: _SEARCHED_BYTES // len(self.buffers)]) for view in self.buffers]
        return [self.data, "\0".join(self.paths).encode("utf-8", "surrogatepass"), *starts]

    def version_directories(self) -> Set[str]:
        """Returns the directories of datasets and models that the value names. Other machines may lack them."""
        from ..tracing.versions import directories_in

        # These objects only remember where they came from.
        return set() if b"transformers." in self.data else {path for it in self._texts() for path in directories_in(it)}


@lru_cache(maxsize=None)
def _with_tables(pickler_class: Any) -> Any:
    class PicklerWithTables(pickler_class):  # type: ignore[misc]
        def reducer_override(self, value: Any) -> Any:
            # The pickle of such a table of Hugging Face has only the path of its file.
            if type(value).__name__ == "MemoryMappedTable" and type(value).__module__ == "datasets.table":
                return sys.modules["datasets.table"].InMemoryTable, (value.table,)
            return NotImplemented if pickler_class is pickle.Pickler else super().reducer_override(value)

    return PicklerWithTables


def to_pickle(value: Any, reference_to: Optional[ReferenceTo] = None, bytes_max: Optional[int] = None) -> PickledValue:
    """Pickles a value. It uses `cloudpickle` for values that `pickle` cannot store, if this package is installed.

    :raises NotStorableError: the value cannot be pickled, or needs more than `bytes_max`.
    """
    try:
        pickled = PickledValue(pickle.Pickler, value, reference_to)
    except NotStorableError:
        raise
    except Exception as error:
        reason = "{}: {}".format(type(error).__name__, error)
        is_caused_by_code = isinstance(error, (AttributeError, pickle.PicklingError))
        try:
            # For closures, and for functions and classes inside functions.
            import cloudpickle

            pickled = PickledValue(cloudpickle.CloudPickler, value, reference_to)
            pickled.is_plain = False
        except ImportError:
            not_storable = NotStorableError(
                "it cannot be pickled ({}). Install the package cloudpickle, which supports more types.".format(reason)
            )
            not_storable.is_caused_by_code = is_caused_by_code
            raise not_storable from None
        except Exception:
            raise NotStorableError("it cannot be pickled ({})".format(reason)) from None
    if bytes_max is not None and pickled.bytes > bytes_max:
        raise NotStorableError("it has {} bytes, and the limit is {} bytes".format(pickled.bytes, bytes_max))
    return pickled


def pack(value: Any, parts: Sequence[Sequence[str]], inputs: Sequence[Any] = ()) -> Container:
    """Creates a container.

    :param parts: the parts of the key, as (kind, name, digest). `fnode cache why` compares them.
    :param inputs: names of inputs that lead to the result. Then the container has these names instead of a result.
    :raises NotStorableError: the value cannot be pickled, or can be read only once.
    """
    check_reusable(value)
    return pack_pickled(to_pickle(value), parts, {"inputs": [list(name) for name in inputs]} if inputs else {})


def pack_pickled(pickled: PickledValue, parts: Sequence[Sequence[str]], more_header: Dict[str, Any]) -> Container:
    """Creates a container from a pickled value.

    :param more_header: additional fields of the header:

        - ``raised``: the value is an exception that the function has raised
        - ``track``: what the call has tracked, as lines of the track file
        - ``effects``: the value is a pair of the result and the effects of the call
        - ``found_by``: the key of the list of inputs that leads to this result. Both are removed together.
    """
    more_header = {name: value for name, value in more_header.items() if value}
    if pickled.has_references:
        more_header["named"] = True
    return Container(_layout(pickled.data, pickled.buffers, parts, more_header))


def check_reusable(value: Any) -> None:
    """Raises `NotStorableError` for generators and other iterators, because they can be read only once."""
    cls = type(value)
    if cls.__name__ in ("generator", "coroutine", "async_generator"):
        description = "a " + cls.__name__.replace("_", " ")
    elif hasattr(cls, "__next__"):
        description = "an iterator ({})".format(cls.__qualname__)
    else:
        return
    raise NotStorableError("it is {}, which can be read only once. Return a list instead.".format(description))


def _layout(data: bytes, buffers: List[memoryview], parts: Any, more_header: Dict[str, Any]) -> List[Any]:
    """Returns the pieces of a container in their order."""
    header: Dict[str, Any] = {"kind": _KIND, "parts": [list(part) for part in parts], "pickle": [0, len(data)]}
    header.update(more_header)
    # The header contains offsets that depend on its own length. So it gets enough space for the largest offsets.
    header["buffers"] = [[1 << 62, view.nbytes] for view in buffers]
    pickle_offset = _align(_PREFIX.size + len(_to_json(header)) + 20)
    if pickle_offset > _HEADER_BYTES_MAX:
        raise NotStorableError("the function uses too many files. Pass their directory as a foundations.Directory.")
    header["pickle"][0] = pickle_offset
    end = pickle_offset + len(data)
    positions = []
    for view in buffers:
        end = _align(end)
        positions.append([end, view.nbytes])
        end += view.nbytes
    header["buffers"] = positions
    text = _to_json(header).ljust(pickle_offset - _PREFIX.size)
    pieces: List[Any] = [_PREFIX.pack(_MAGIC, len(text)) + text, data]
    end = pickle_offset + len(data)
    for (offset, length), view in zip(positions, buffers):
        pieces.append(b"\0" * (offset - end))
        pieces.append(view)
        end = offset + length
    return pieces


def _to_json(header: Dict[str, Any]) -> bytes:
    return dumps(header, separators=(",", ":"), ensure_ascii=True).encode("ascii")


def _align(offset: int) -> int:
    return -(-offset // _ALIGNMENT) * _ALIGNMENT


def read_header(data: memoryview) -> Dict[str, Any]:
    """Returns the header of a container.

    :raises DamagedContainerError: the data does not begin with a header.
    """
    if data.nbytes < _PREFIX.size:
        raise DamagedContainerError("it is too short")
    magic, length = _PREFIX.unpack(data[: _PREFIX.size])
    if magic != _MAGIC or length > _HEADER_BYTES_MAX or _PREFIX.size + length > data.nbytes:
        raise DamagedContainerError("it does not begin with a header")
    try:
        header = loads(bytes(data[_PREFIX.size : _PREFIX.size + length]))
    except ValueError:
        raise DamagedContainerError("its header is not JSON") from None
    if not isinstance(header, dict) or header.get("kind") != _KIND:
        raise DamagedContainerError("it has an unknown kind")
    return header


class _UnpicklerWithReferences(pickle.Unpickler):
    def __init__(self, file: Any, buffers: Any, resolve: Callable[[Any], Any]) -> None:
        super().__init__(file, buffers=buffers)
        self._resolve = resolve

    def persistent_load(self, reference: Any) -> Any:
        """Returns the object that a reference in the pickle stands for."""
        return self._resolve(reference)


def unpack(data: memoryview, resolve: Optional[Callable[[Any], Any]] = None) -> Tuple[Any, Dict[str, Any]]:
    """Returns the value in a container, and the header. Arrays use the memory of `data`, which should be writable.

    :param resolve: returns the object that a reference in the pickle stands for.
    :raises DamagedContainerError: the container is not complete.
    :raises Exception: any error of unpickling. For example, a class does not exist any more.
    """
    header = read_header(data)
    try:
        pickled = _slice(data, header["pickle"])
        buffers = [_slice(data, position) for position in header["buffers"]]
    except (KeyError, TypeError, ValueError):
        raise DamagedContainerError("its header is not complete") from None
    if header.get("named") and resolve is not None:
        return _UnpicklerWithReferences(io.BytesIO(pickled), buffers, resolve).load(), header
    return pickle.loads(pickled, buffers=buffers), header


def _slice(data: memoryview, position: Sequence[int]) -> memoryview:
    offset, length = position
    if not 0 <= offset <= offset + length <= data.nbytes:
        raise DamagedContainerError("it is not complete")
    return data[offset : offset + length]
