"""Prints the public names of the Python packages in a directory as JSON, each with its members or its parameters.

It runs in a process of its own, because the packages of two versions have the same names.
"""

import importlib
import inspect
import json
import pathlib
import sys


def parameters(function):
    try:
        found = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return ""
    return " ".join(it.name for it in found if it.name != "self" and it.kind not in (it.VAR_POSITIONAL, it.VAR_KEYWORD))


def describe(name, value):
    if inspect.isfunction(value) or inspect.isclass(value):
        yield f"{name}()", parameters(value)
    if inspect.isclass(value):
        own = [base for base in value.__mro__ if base.__module__.startswith(("foundations", "lab_client"))]
        members = sorted({member for base in own for member in vars(base) if not member.startswith("_")})
        yield name, " ".join(members)
        for member in members:
            if inspect.isroutine(method := getattr(value, member)) and parameters(method):
                yield f"{name}.{member}()", parameters(method)


def public_names(sdk):
    for file in sorted([*sdk.glob("foundations*/**/*.py"), *sdk.glob("lab_client/**/*.py")]):
        parts = [part for part in file.relative_to(sdk).with_suffix("").parts if part != "__init__"]
        if any(part.startswith("_") for part in parts):
            continue
        module = importlib.import_module(".".join(parts))
        defined = [name for name, it in vars(module).items() if getattr(it, "__module__", "") == module.__name__]
        names = sorted(getattr(module, "__all__", [name for name in defined if not name.startswith("_")]))
        yield module.__name__, " ".join(names)
        for name in names:
            try:
                value = getattr(module, name)
            except ImportError:
                # The name needs an optional package, such as Optuna.
                continue
            yield from describe(f"{module.__name__}.{name}", value)


if __name__ == "__main__":
    # The result must not depend on what is installed.
    sys.path[:] = [entry for entry in sys.path if not entry.endswith("-packages")]
    print(json.dumps(dict(public_names(pathlib.Path(sys.argv[1])))))
