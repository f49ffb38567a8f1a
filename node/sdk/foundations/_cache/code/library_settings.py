"""Reads and writes the settings of libraries that change what functions return, for example the precision of `decimal`.

They are part of the key of a call if its code or its arguments use the library. If a call changes settings, they are
changed again on a cache hit. No library is imported to read its settings.

The names of the settings are stored in cache entries.
"""

from __future__ import annotations

import io
import os
import sys
from functools import lru_cache

from ..tracing import untraced

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterable, List, Set, Tuple

    Reader = Callable[[Any], Any]
    Writer = Callable[[Any, Any], None]

# Getter and setter of each setting of torch.
_TORCH_FUNCTIONS = (
    ("get_default_dtype", "set_default_dtype"),
    ("is_grad_enabled", "set_grad_enabled"),
    ("get_float32_matmul_precision", "set_float32_matmul_precision"),
    ("are_deterministic_algorithms_enabled", "use_deterministic_algorithms"),
    ("get_default_device", "set_default_device"),
)
# By library: what the source of a project contains if it changes the settings.
SETTERS = {
    "numpy": frozenset(("seterr", "errstate")),
    "pandas": frozenset(("set_option", "option_context", ".options.")),
    "sklearn": frozenset(("set_config", "config_context")),
    "torch": frozenset(("no_grad", "inference_mode", "autocast", *(setter for _, setter in _TORCH_FUNCTIONS))),
}
_DECIMAL_ATTRIBUTES = ("prec", "rounding", "Emin", "Emax", "capitals", "clamp")
_CSV_DIALECT_ATTRIBUTES = (
    "delimiter",
    "quotechar",
    "doublequote",
    "escapechar",
    "lineterminator",
    "quoting",
    "skipinitialspace",
    "strict",
)
_BUILTIN_CSV_DIALECTS = frozenset(("excel", "excel-tab", "unix"))
_LOCALE_CATEGORIES = ("LC_TIME", "LC_NUMERIC", "LC_COLLATE", "LC_MONETARY")
# These keys are stored among the names of loggers: the level of the root logger, and the argument of `logging.disable`.
_ROOT_LEVEL, _DISABLED_LEVEL = ".root", ".disabled"
# Sections of the pandas options that have an effect only when a table is printed.
_PANDAS_OUTPUT_SECTIONS = ("display", "io", "plotting", "styler")
_ABSENT = object()


def _read_torch(torch: Any) -> Any:
    settings = {setter: getattr(torch, getter)() for getter, setter in _TORCH_FUNCTIONS if hasattr(torch, getter)}
    for device, name, infix in (("cpu", "cpu", "_cpu"), ("cuda", "gpu", "")):
        # Since version 2.4, the functions take the device, and the earlier ones warn.
        if hasattr(torch, "get_autocast_dtype"):
            dtype = torch.is_autocast_enabled(device) and torch.get_autocast_dtype(device)
        else:
            dtype = (
                getattr(torch, f"is_autocast{infix}_enabled", bool)() and getattr(torch, f"get_autocast_{name}_dtype")()
            )
        settings[f"set_autocast{infix}_enabled"] = bool(dtype)
        settings.update({f"set_autocast_{name}_dtype": dtype} if dtype else {})
    return settings


def _write_torch(torch: Any, settings: Any) -> None:
    current = _read_torch(torch)
    for setter, value in settings.items():
        if current.get(setter) != value:
            getattr(torch, setter)(value)


def _read_matplotlib(matplotlib: Any) -> Any:
    # Without the backend, because reading this setting loads a backend.
    return {name: value for name, value in dict.items(matplotlib.rcParams) if not name.startswith("backend")}


def _read_pandas(pandas: Any) -> Any:
    settings = {}
    pending = [("", pandas._config.config._global_config)]
    while pending:
        prefix, options = pending.pop()
        for name, value in options.items():
            if type(value) is dict and prefix + name not in pandas._config.config._registered_options:
                pending.append((prefix + name + ".", value))
            else:
                settings[prefix + name] = value
    return settings


def _write_pandas(pandas: Any, settings: Any) -> None:
    current = _read_pandas(pandas)
    for name, value in settings.items():
        if name in current and current[name] != value:
            pandas.set_option(name, value)


def _read_polars_display(config: Any) -> Any:
    # polars stores most settings in environment variables. `Config.state` takes longer than a whole cache hit.
    variables = os.environ._data  # type: ignore[attr-defined]
    values = [variables.get(name) for name in _polars_display_variables(config)]
    return values + [get() for get in config._POLARS_CFG_DIRECT_VARS.values()]


@lru_cache(maxsize=1)
def _polars_display_variables(config: Any) -> List[bytes]:
    return sorted(name.encode() for name in config._POLARS_CFG_ENV_VARS if "_FMT_" in name or "_TABLE_" in name)


def _read_decimal(decimal: Any) -> Any:
    context = decimal.getcontext()
    traps = {"trap " + signal.__name__: bool(is_set) for signal, is_set in context.traps.items()}
    return dict({name: getattr(context, name) for name in _DECIMAL_ATTRIBUTES}, **traps)


def _write_decimal(decimal: Any, settings: Any) -> None:
    context = decimal.getcontext()
    for name, value in settings.items():
        if name in _DECIMAL_ATTRIBUTES:
            setattr(context, name, value)
    for signal in context.traps:
        context.traps[signal] = settings.get("trap " + signal.__name__, context.traps[signal])


def _read_log_levels(logging: Any) -> Any:
    """Reads the levels of loggers, the argument of `logging.disable`, and the names of additional levels."""
    settings = {
        name: logger.level
        for name, logger in list(logging.Logger.manager.loggerDict.items())
        if getattr(logger, "level", 0)
    }
    settings.update(
        {level: name for level, name in logging._levelToName.items() if level % 10 or level > logging.CRITICAL}
    )
    settings.update({_ROOT_LEVEL: logging.root.level, _DISABLED_LEVEL: logging.root.manager.disable})
    return dict(sorted(settings.items(), key=lambda item: str(item[0])))


def _write_log_levels(logging: Any, settings: Any) -> None:
    for name, value in settings.items():
        if type(name) is int:
            logging.addLevelName(name, value)
        elif name == _DISABLED_LEVEL:
            logging.disable(value)
        else:
            logging.getLogger(None if name == _ROOT_LEVEL else name).setLevel(value)


def _read_warning_filters(warnings: Any) -> Any:
    """Reads the filters for built-in warnings. Filters for the warnings of a library are usually set by the library."""
    return {repr(entry): entry for entry in warnings.filters if entry[2].__module__ == "builtins"}


def _write_warning_filters(warnings: Any, settings: Any) -> None:
    added = list(settings.values())
    warnings.filters[:] = added + [entry for entry in warnings.filters if entry not in added]
    # Python remembers which warnings it has shown. Before Python 3.14, it must be told that the filters have changed.
    getattr(warnings, "_filters_mutated", lambda: None)()


def _read_locale(locale: Any) -> Any:
    # Without the encoding, which follows from the environment.
    return {name: locale.setlocale(getattr(locale, name)) for name in _LOCALE_CATEGORIES}


def _write_locale(locale: Any, settings: Any) -> None:
    for name, value in settings.items():
        locale.setlocale(getattr(locale, name), value)


def _read_csv_dialects(csv: Any) -> Any:
    names = sorted(set(csv.list_dialects()) - _BUILTIN_CSV_DIALECTS)
    return {
        name: {attribute: getattr(csv.get_dialect(name), attribute) for attribute in _CSV_DIALECT_ATTRIBUTES}
        for name in names
    }


def _write_csv_dialects(csv: Any, settings: Any) -> None:
    for name, dialect in settings.items():
        csv.register_dialect(name, **dialect)


def _read_captured_log(logging: Any) -> Any:
    """Reads which lines the loggers write to strings in memory, and in which format."""
    handlers = []
    for name, logger in [("", logging.root), *logging.root.manager.loggerDict.items()]:
        for handler in getattr(logger, "handlers", ()):
            if isinstance(getattr(handler, "stream", None), io.StringIO):
                formatter = handler.formatter or logging.Formatter()
                filters = logger.filters + handler.filters
                handlers.append((name, handler.level, filters, type(formatter), formatter._fmt, formatter.datefmt))
    return (handlers, _read_log_levels(logging)) if handlers else None


def _read_file_types(mimetypes: Any) -> Any:
    if not mimetypes.inited:
        mimetypes.init()
    tables = (mimetypes.types_map, mimetypes.common_types, mimetypes.suffix_map, mimetypes.encodings_map)
    return [dict(table) for table in tables]


def _read_terminal_size(os: Any) -> Any:
    from shutil import get_terminal_size

    return tuple(get_terminal_size((0, 0)))


# Settings that can be read and written: the module, a function that reads them as a dict, and one that writes some of
# them.
_SETTINGS: Dict[str, Tuple[str, Reader, Writer]] = {
    "numpy": ("numpy", lambda numpy: numpy.geterr(), lambda numpy, settings: numpy.seterr(**settings)),
    "numpy display": (
        "numpy",
        lambda numpy: numpy.get_printoptions(),
        lambda numpy, settings: numpy.set_printoptions(**settings),
    ),
    "sklearn": (
        "sklearn",
        lambda sklearn: sklearn.get_config(),
        lambda sklearn, settings: sklearn.set_config(**settings),
    ),
    "torch": ("torch", _read_torch, _write_torch),
    "pandas": ("pandas", _read_pandas, _write_pandas),
    "matplotlib": (
        "matplotlib",
        _read_matplotlib,
        lambda matplotlib, settings: matplotlib.rcParams.update(settings),
    ),
    "decimal": ("decimal", _read_decimal, _write_decimal),
    "logging": ("logging", _read_log_levels, _write_log_levels),
    "warnings": ("warnings", _read_warning_filters, _write_warning_filters),
    "locale": ("locale", _read_locale, _write_locale),
    "csv": ("csv", _read_csv_dialects, _write_csv_dialects),
    "recursion limit": (
        "sys",
        lambda sys: {"limit": sys.getrecursionlimit()},
        lambda sys, settings: sys.setrecursionlimit(settings["limit"]),
    ),
}
# Settings that are only read: the module, and a function that reads them. Some replace an entry of `_SETTINGS` in keys,
# because only a part of it changes results.
_READ_ONLY_SETTINGS: Dict[str, Tuple[str, Reader]] = {
    "pandas": ("pandas", lambda pandas: _pandas_sections(pandas, False)),
    "pandas display": ("pandas", lambda pandas: _pandas_sections(pandas, True)),
    "polars display": ("polars.config", _read_polars_display),
    "program arguments": ("sys", lambda sys: sys.argv[1:]),
    "time zone": ("time", lambda time: (untraced.variable("TZ"), time.timezone, time.tzname)),
    "warnings": (
        "warnings",
        lambda warnings: [entry for entry in _read_warning_filters(warnings).values() if entry[0] == "error"],
    ),
    "all warnings": ("warnings", lambda warnings: list(_read_warning_filters(warnings).values())),
    "width of the terminal": ("os", lambda os: untraced.variable("COLUMNS")),
    "size of the terminal": ("os", _read_terminal_size),
    "captured log": ("logging", _read_captured_log),
    "file types": ("mimetypes", _read_file_types),
    "PATH": ("os", lambda os: untraced.variable("PATH")),
}
# Functions that may convert a table or an array to text. For code with these names, the display settings count.
_TEXT_FUNCTIONS = frozenset("str repr format to_string to_html to_markdown array2string array_str array_repr".split())
# The setting that counts for code with this name.
_BY_IDENTIFIER = {
    "decimal": "decimal",
    "Decimal": "decimal",
    "argv": "program arguments",
    "parse_args": "program arguments",
    "parse_known_args": "program arguments",
    **dict.fromkeys("localtime mktime ctime fromtimestamp astimezone timestamp".split(), "time zone"),
    **dict.fromkeys("isEnabledFor getEffectiveLevel getLevelName".split(), "logging"),
    "warn": "warnings",
    "catch_warnings": "all warnings",
    "get_terminal_size": "size of the terminal",
    "getvalue": "captured log",
    **dict.fromkeys("guess_type guess_file_type guess_extension guess_all_extensions types_map".split(), "file types"),
    "which": "PATH",
    **dict.fromkeys("format_help format_usage print_help".split(), "width of the terminal"),
    **dict.fromkeys("getrecursionlimit RecursionError".split(), "recursion limit"),
    **dict.fromkeys("reader writer DictReader DictWriter get_dialect list_dialects".split(), "csv"),
    **dict.fromkeys("strftime strptime localeconv strxfrm strcoll currency format_string atof atoi".split(), "locale"),
}


def _pandas_sections(pandas: Any, is_display: bool) -> Any:
    sections = pandas._config.config._global_config
    return _copy_options({name: sections[name] for name in sections if (name in _PANDAS_OUTPUT_SECTIONS) == is_display})


def _copy_options(options: Dict[str, Any]) -> Dict[str, Any]:
    # pandas changes these dicts in place. Without a copy, a later comparison would find no difference.
    return {name: _copy_options(value) if type(value) is dict else value for name, value in options.items()}


def used_by(packages: Iterable[str], identifiers: Set[str]) -> Set[str]:
    """Returns the names of the settings that count for code with these packages and identifiers."""
    package_names = set(packages)
    names = package_names & _SETTINGS.keys()
    names |= {_BY_IDENTIFIER[identifier] for identifier in identifiers.intersection(_BY_IDENTIFIER)}
    if not identifiers.isdisjoint(_TEXT_FUNCTIONS):
        names.update(name + " display" for name in package_names.intersection(("numpy", "pandas", "polars")))
    if any(identifier.endswith("Warning") for identifier in identifiers):
        names.add("warnings")
    if "level" in identifiers and not identifiers.isdisjoint(("getLogger", "Logger")):
        names.add("logging")
    return names


def read(name: str) -> Any:
    """Returns a setting. Returns None if the library is not loaded, or has an unknown version."""
    module_name, reader = _READ_ONLY_SETTINGS[name] if name in _READ_ONLY_SETTINGS else _SETTINGS[name][:2]
    module = sys.modules.get(module_name)
    try:
        return None if module is None else reader(module)
    except Exception:
        return None


def read_all() -> Dict[str, Any]:
    """Returns all settings that `write` can change, of all libraries that are loaded."""
    settings = {}
    for name, (module, reader, _) in _SETTINGS.items():
        try:
            settings[name] = reader(sys.modules[module])
        except Exception:
            # The library is not loaded, or has an unknown version.
            continue
    return settings


def changes_since(before: Dict[str, Any]) -> List[Tuple[str, Any]]:
    """Returns the settings that have changed since `read_all` returned `before`, as (name, changed values)."""
    current = read_all()
    changes = []
    for name, settings in before.items():
        changed = {
            key: value for key, value in current.get(name, settings).items() if settings.get(key, _ABSENT) != value
        }
        if changed:
            changes.append((name, changed))
    return changes


def write(name: str, settings: Any) -> None:
    """Changes settings of one library. The library is imported if necessary."""
    from importlib import import_module

    module, _, writer = _SETTINGS[name]
    writer(import_module(module), settings)
