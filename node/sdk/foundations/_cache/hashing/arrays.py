"""Describes arrays and tables for their digests, without importing the packages that define them.

Type, shape, elements and the order of the axes in memory count, because sums of floats depend on this order. A view
with steps and a memory-mapped file have the same digest as an ordinary array with the same elements, unless the code
reads the memory layout. Data is hashed without a copy if it is contiguous.
"""

from __future__ import annotations

import gc
import sys

from . import tree_hash
from .object_graph import Node
from .traversal import Traversal
from .values import describe_object, watch_content

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterator


def _describe_numpy_array(array: Any, traversal: Traversal) -> Node:
    numpy = sys.modules["numpy"]
    traversal.packages.add("numpy")
    cls = type(array)
    if cls is not numpy.ndarray and cls is not numpy.memmap:
        if cls.__name__ == "MaskedArray" or cls.__reduce__ is not numpy.ndarray.__reduce__:
            return describe_object(array, traversal)
        plain = array.view(numpy.ndarray)
        return Node(b"array subclass", [cls, plain, getattr(array, "__dict__", None)], child_names=["", "", ""])
    layout = "{} {}".format(array.dtype.str if array.dtype.names is None else array.dtype.descr, array.shape)
    if not array.flags.c_contiguous:
        layout += _axis_order(array)
    if "layout" in traversal.metadata:
        layout += " {} {}".format(array.strides, array.flags.writeable)
    content = b"array " + layout.encode()
    if array.dtype.names is not None:
        # Each field is an array of its own, because the bytes between the fields are not part of the value.
        fields = array.dtype.names
        return Node(content, [array[name] for name in fields], child_names=["[{!r}]".format(name) for name in fields])
    if array.dtype.hasobject or array.dtype.kind == "T":
        if traversal.is_watching:
            _watch_digest(array, traversal)
        return Node(content, array.ravel().tolist())
    watch_content(array, traversal, _describe_numpy_array)
    return Node(content + numpy_digest(array))


def _axis_order(array: Any) -> str:
    """Returns the axes sorted by their steps in memory, largest first.

    Returns nothing if they are in the usual order.
    """
    axes = [axis for axis, length in enumerate(array.shape) if length > 1]
    order = sorted(axes, key=lambda axis: -abs(array.strides[axis]))
    return "" if order == axes else " order {}".format(order)


def _watch_digest(value: Any, traversal: Traversal) -> None:
    digest = Traversal().digest(value)
    traversal.watcher.watch_condition(lambda: Traversal().digest(value) == digest)


def numpy_digest(array: Any) -> bytes:
    """Returns the digest of an array's elements in C order."""
    numpy = sys.modules["numpy"]
    if array.flags.c_contiguous:
        return tree_hash.digest(_as_bytes(array))
    if array.ndim == 0 or array.nbytes <= tree_hash.BLOCK_BYTES:
        return tree_hash.digest(_as_bytes(numpy.ascontiguousarray(array)))
    return tree_hash.digest_pieces(array.nbytes, _contiguous_pieces(array))


def _as_bytes(array: Any) -> memoryview:
    if array.nbytes == 0:
        return memoryview(b"")
    # Arrays of dates have no buffer, and arrays without dimensions cannot be viewed as bytes.
    flat = array.reshape(-1)
    return memoryview(flat.view(sys.modules["numpy"].uint8))


def _contiguous_pieces(array: Any) -> Iterator[memoryview]:
    """Yields the bytes of an array in C order. Only some rows are copied at a time.

    Each piece consists of whole blocks, as `tree_hash` needs it.
    """
    numpy = sys.modules["numpy"]
    row_bytes = max(1, array.nbytes // len(array))
    rows = max(1, 8 * tree_hash.BLOCK_BYTES // row_bytes)
    rest = b""
    for start in range(0, len(array), rows):
        piece = numpy.ascontiguousarray(array[start : start + rows])
        data = rest + bytes(_as_bytes(piece)) if rest else _as_bytes(piece)
        view = memoryview(data)
        whole_blocks = view.nbytes - view.nbytes % tree_hash.BLOCK_BYTES
        if whole_blocks:
            yield view[:whole_blocks]
        rest = bytes(view[whole_blocks:])
    if rest:
        yield memoryview(rest)


def _describe_numpy_scalar(value: Any, traversal: Traversal) -> Node:
    traversal.packages.add("numpy")
    numpy = sys.modules["numpy"]
    array = numpy.asarray(value)
    if array.dtype.hasobject or array.dtype.names is not None:
        return describe_object(value, traversal)
    return Node(b"scalar " + array.dtype.str.encode() + numpy_digest(array))


def _describe_dtype(value: Any, traversal: Traversal) -> Node:
    traversal.packages.add("numpy")
    return Node(b"dtype " + repr(value.descr if value.names else value.str).encode())


def _describe_ufunc(function: Any, traversal: Traversal) -> Node:
    """Describes a universal function.

    Only the garbage collector can find the function that `numpy.frompyfunc` was given.
    """
    traversal.packages.add("numpy")
    signature = "universal function {} {} {}".format(function.__name__, function.nin, function.nout)
    return Node(signature.encode(), [referent for referent in gc.get_referents(function) if callable(referent)])


def _describe_pandas_frame(frame: Any, traversal: Traversal) -> Node:
    traversal.packages.add("pandas")
    if traversal.is_watching:
        _watch_digest(frame, traversal)
    columns = [_column_node(frame.iloc[:, position], traversal) for position in range(frame.shape[1])]
    column_names = ["[{!r}]".format(name) for name in frame.columns[: len(columns)]]
    node = Node(
        b"frame",
        [type(frame), frame.columns, frame.index, frame.attrs, *columns],
        child_names=["", ".columns", ".index", ".attrs", *column_names],
    )
    node.watches_children = False
    return node


def _describe_pandas_series(series: Any, traversal: Traversal) -> Node:
    traversal.packages.add("pandas")
    if traversal.is_watching:
        _watch_digest(series, traversal)
    children = [type(series), series.name, series.index, series.attrs, _column_node(series, traversal)]
    node = Node(b"series", children, child_names=["", ".name", ".index", ".attrs", ""])
    node.watches_children = False
    return node


def _describe_pandas_index(index: Any, traversal: Traversal) -> Node:
    traversal.packages.add("pandas")
    kind = type(index).__name__
    if kind == "RangeIndex":
        return Node(b"range index", [index.start, index.stop, index.step, index.name])
    if kind == "MultiIndex":
        levels = [index.get_level_values(level) for level in range(index.nlevels)]
        return Node(b"multi index", [list(index.names), levels])
    frequency = getattr(index, "freqstr", None)
    return Node(b"index", [kind, index.name, frequency, _column_node(index, traversal)])


def _column_node(series: Any, traversal: Traversal) -> Node:
    """Describes the elements of a column and their type."""
    numpy = sys.modules["numpy"]
    dtype = series.dtype
    if isinstance(dtype, numpy.dtype) and not dtype.hasobject:
        return Node(b"column", [str(dtype), series.to_numpy()], child_names=["", ""])
    if str(dtype) == "category":
        codes = series.cat.codes if hasattr(series, "cat") else series.codes
        categories = series.cat.categories if hasattr(series, "cat") else series.categories
        is_ordered = series.cat.ordered if hasattr(series, "cat") else series.ordered
        return Node(b"categories", [numpy.asarray(codes), categories, bool(is_ordered)], child_names=["", "", ""])
    elements = [_column_element(element) for element in series.tolist()]
    return Node(b"column of objects", [str(dtype), elements], child_names=["", ""])


def _column_element(value: Any) -> Any:
    # There is only one `pandas.NA` and one `pandas.NaT`. Their type says everything.
    return Node(b"missing " + type(value).__name__.encode()) if type(value).__name__ in ("NAType", "NaTType") else value


def _describe_polars_frame(frame: Any, traversal: Traversal) -> Node:
    traversal.packages.add("polars")
    if traversal.is_watching:
        _watch_digest(frame, traversal)
    columns = frame.get_columns()
    node = Node(b"polars frame", columns, child_names=["[{!r}]".format(column.name) for column in columns])
    node.watches_children = False
    return node


def _describe_polars_series(series: Any, traversal: Traversal) -> Node:
    traversal.packages.add("polars")
    if traversal.is_watching:
        _watch_digest(series, traversal)
    numpy = sys.modules.get("numpy")
    dtype = series.dtype
    if numpy is not None and dtype.is_numeric() and not dtype.is_decimal() and series.null_count() == 0:
        return Node(b"polars column", [series.name, str(dtype), series.to_numpy()], child_names=["", "", ""])
    return Node(b"polars objects", [series.name, str(dtype), series.to_list()], child_names=["", "", ""])


def _describe_torch_tensor(tensor: Any, traversal: Traversal) -> Node:
    """Describes a tensor by type, shape, kind of device and elements. It also counts whether it requires gradients."""
    torch = sys.modules["torch"]
    traversal.packages.add("torch")
    layout = "{} {} {} {} {}".format(
        tensor.dtype, tuple(tensor.shape), tensor.device.type, tensor.requires_grad, tensor.layout
    )
    if tensor.layout is not torch.strided or tensor.is_quantized:
        return describe_object(tensor, traversal)
    watch_content(tensor, traversal, _describe_torch_tensor)
    elements = tensor.detach().cpu().contiguous().reshape(-1)
    if elements.is_conj() or elements.is_neg():
        elements = elements.resolve_conj().resolve_neg()
    data = elements.view(torch.uint8).numpy() if elements.numel() else None
    content = tree_hash.digest(memoryview(b"") if data is None else memoryview(data))
    return Node(b"tensor " + layout.encode() + content, [type(tensor)], child_names=[""])


# Describers by package and name of a class, also for its subclasses.
BY_NAME: Dict[Any, Any] = {
    ("numpy", "ndarray"): _describe_numpy_array,
    ("numpy", "generic"): _describe_numpy_scalar,
    ("numpy", "dtype"): _describe_dtype,
    ("numpy", "ufunc"): _describe_ufunc,
    ("pandas", "DataFrame"): _describe_pandas_frame,
    ("pandas", "Series"): _describe_pandas_series,
    ("pandas", "Index"): _describe_pandas_index,
    ("polars", "DataFrame"): _describe_polars_frame,
    ("polars", "Series"): _describe_polars_series,
    ("torch", "Tensor"): _describe_torch_tensor,
}
