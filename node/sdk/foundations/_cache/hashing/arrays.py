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
from .values import describe_object, watch_content, watch_digest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterator


def _describe_numpy_array(array: Any, traversal: Traversal) -> Node:
    numpy = sys.modules["numpy"]
    traversal.packages.add("numpy")
    cls = type(array)
    if cls is not numpy.ndarray and cls is not numpy.memmap:
        masked = getattr(sys.modules.get("numpy.ma"), "MaskedArray", None)
        if masked is not None and cls.__reduce__ is masked.__reduce__:
            # From a view, because NumPy stores the default fill value when it is first read.
            children = [cls, array.data, numpy.ma.getmaskarray(array), masked.view(array).fill_value]
            return _whole_node(array, Node(b"masked array", children), traversal)
        if cls.__reduce__ is not numpy.ndarray.__reduce__:
            return describe_object(array, traversal)
        return _whole_node(array, Node(b"array subclass", [cls, array.view(numpy.ndarray)]), traversal)
    dtype = array.dtype
    layout = "{} {}".format(dtype.str, array.shape)
    if not array.flags.c_contiguous:
        layout += _axis_order(array)
    if "layout" in traversal.metadata:
        layout += " {} {}".format(array.strides, array.flags.writeable)
    content = b"array " + layout.encode()
    if dtype.names is not None:
        # Each field is an array of its own, because the bytes between the fields are not part of the value.
        names = ["[{!r}]".format(name) for name in dtype.names]
        node = Node(content, [dtype, *(array[name] for name in dtype.names)], child_names=[".dtype", *names])
    elif dtype.hasobject or dtype.kind == "T":
        node = Node(content, [*array.ravel().tolist(), dtype])
    elif not _is_plain(dtype):
        node = Node(content + numpy_digest(array), [dtype], child_names=[".dtype"])
    else:
        watch_content(array, traversal, _describe_numpy_array)
        return Node(b"plain " + content + numpy_digest(array))
    return _whole_node(array, node, traversal)


def _whole_node(value: Any, node: Node, traversal: Traversal) -> Node:
    """Returns the node of an object whose children are created at each access, so that they cannot be watched."""
    if traversal.is_watching:
        watch_digest(value, traversal)
    node.watches_children = False
    return node


def _is_plain(dtype: Any) -> bool:
    """Returns whether a text such as ``<f8`` says everything about a dtype. Those of other packages have number 2."""
    return dtype.metadata is None and dtype.kind in "biufcmMOSU" and dtype.isbuiltin != 2


def _axis_order(array: Any) -> str:
    """Returns the axes sorted by their steps in memory, largest first.

    Returns nothing if they are in the usual order.
    """
    axes = [axis for axis, length in enumerate(array.shape) if length > 1]
    order = sorted(axes, key=lambda axis: -abs(array.strides[axis]))
    return "" if order == axes else " order {}".format(order)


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
    children = () if _is_plain(array.dtype) else [array.dtype]
    return Node(b"scalar " + array.dtype.str.encode() + numpy_digest(array), children)


def _describe_dtype(value: Any, traversal: Traversal) -> Node:
    traversal.packages.add("numpy")
    if _is_plain(value):
        return Node(b"dtype " + value.str.encode())
    return Node(b"dtype", [value.type, *value.__reduce__()[1:]])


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
        watch_digest(frame, traversal)
    columns = [_column_node(frame.iloc[:, position], traversal) for position in range(frame.shape[1])]
    column_names = ["[{!r}]".format(name) for name in frame.columns[: len(columns)]]
    node = Node(
        b"frame",
        [type(frame), frame.columns, frame.index, frame.attrs, _allows_duplicates(frame), *columns],
        child_names=["", ".columns", ".index", ".attrs", ".flags", *column_names],
    )
    node.watches_children = False
    return node


def _describe_pandas_series(series: Any, traversal: Traversal) -> Node:
    traversal.packages.add("pandas")
    if traversal.is_watching:
        watch_digest(series, traversal)
    children = [type(series), series.name, series.index, series.attrs, _allows_duplicates(series)]
    names = ["", ".name", ".index", ".attrs", ".flags", ""]
    node = Node(b"series", [*children, _column_node(series, traversal)], child_names=names)
    node.watches_children = False
    return node


def _allows_duplicates(table: Any) -> bool:
    # Flags exist since pandas 1.2.
    return getattr(getattr(table, "_flags", None), "allows_duplicate_labels", True)


def _describe_pandas_index(index: Any, traversal: Traversal) -> Node:
    traversal.packages.add("pandas")
    return _whole_node(index, _index_node(index, traversal), traversal)


def _index_node(index: Any, traversal: Traversal) -> Node:
    kind = type(index).__name__
    if kind == "RangeIndex":
        return Node(b"range index", [index.start, index.stop, index.step, index.name])
    if kind == "MultiIndex":
        levels = [index.get_level_values(level) for level in range(index.nlevels)]
        return Node(b"multi index", [list(index.names), levels, tuple(index.levels)])
    frequency = getattr(index, "freq", None)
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
    if type(dtype).__module__.partition(".")[0] not in ("numpy", "pandas"):
        # Only the author of an extension type knows what its text and its elements leave out.
        return Node(b"extension column", [dtype, series.array], child_names=[".dtype", ".array"])
    elements = [_column_element(element) for element in series.tolist()]
    described_type = dtype if isinstance(dtype, numpy.dtype) else repr(dtype)
    return Node(b"column of objects", [described_type, elements], child_names=["", ""])


def _column_element(value: Any) -> Any:
    # There is only one `pandas.NA` and one `pandas.NaT`. Their type says everything.
    return Node(b"missing " + type(value).__name__.encode()) if type(value).__name__ in ("NAType", "NaTType") else value


def _describe_polars_frame(frame: Any, traversal: Traversal) -> Node:
    traversal.packages.add("polars")
    if traversal.is_watching:
        watch_digest(frame, traversal)
    columns = frame.get_columns()
    node = Node(b"polars frame", columns, child_names=["[{!r}]".format(column.name) for column in columns])
    node.watches_children = False
    return node


def _describe_polars_series(series: Any, traversal: Traversal) -> Node:
    traversal.packages.add("polars")
    if traversal.is_watching:
        watch_digest(series, traversal)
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
    if "gradients" in traversal.metadata and (tensor.is_leaf or tensor.retains_grad) and tensor.grad is not None:
        content += Traversal().digest(tensor.grad, ".grad")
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
