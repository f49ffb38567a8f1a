"""The models of a worker. The first one is loaded at the start, and the others when they are used. When the memory of
the job, the machine or the GPU is short, the least recently used ones are unloaded."""

from __future__ import annotations

import gc
import os
import sys

from . import LoadError, RequestError

# Share of the job's memory that a worker fills. The rest is for requests.
_MEMORY_SHARE = 0.8
# While a file is loaded, both its bytes and the model may be in memory.
_LOAD_FACTOR = 2
_OUT_OF_MEMORY = ("out of memory", "failed to allocate", "bad_alloc")


class Repository:
    """:param memory_bytes: limit for this process. 0: none.
    :param has_engine: whether an engine has the first model. It is then loaded only when it is used, too.
    """

    def __init__(self, sources: list, memory_bytes: int, has_engine: bool = False) -> None:
        self.sources = sources
        self._memory_bytes = memory_bytes
        # The functions of each loaded source, the least recently used first.
        self._loaded: dict = {}
        for index, source in enumerate(sources):
            if index == 0 and has_engine:
                continue
            if index == 0 or source["format"] == "package":
                self.get(index)
            else:
                from . import model_files

                model_files.check_packages(source)

    def describe(self) -> list:
        """The `EntrypointInfo` of everything that can be called with ``POST /NAME``."""
        described = {}
        if 0 not in self._loaded and self.sources[0]["format"] == "pretrained":
            texts = {"name": "inputs", "annotation": "BYTES [-1]", "required": True, "example": ["An example"]}
            file = os.path.relpath(self.sources[0].get("adapter", self.sources[0]["path"]))
            text = "Predicts with the transformers model in {}.".format(file)
            described["predict"] = {"name": "predict", "description": text, "parameters": [texts]}
        for index, source in enumerate(self.sources):
            for function in self._loaded.get(index, ()):
                described.setdefault(function.name, function.describe())
            if index > 0:
                inputs = {"name": "inputs", "annotation": "list", "required": True, "example": []}
                text = "The model {} {}".format(source["name"], source["label"]).strip() + "."
                described.setdefault(
                    source["name"], {"name": source["name"], "description": text, "parameters": [inputs]}
                )
        return list(described.values())

    def get(self, index: int) -> list:
        """The functions of a source, by the index of their entrypoint."""
        functions = self._loaded[index] = self._loaded.pop(index, None) or self._load(index)
        return functions

    def unload(self, index: int) -> None:
        """Frees the memory of a model. A package stays, because Python cannot unload modules."""
        if self.sources[index]["format"] == "package" or self._loaded.pop(index, None) is None:
            return
        gc.collect()
        torch = sys.modules.get("torch")
        if torch is not None and torch.cuda.is_initialized():
            torch.cuda.empty_cache()
        print("Model {} is unloaded.".format(self.sources[index]["name"]))

    def make_room_after(self, error: BaseException, index: int) -> bool:
        """Unloads another model than `index` if the error says that memory is short. Returns whether it did."""
        is_short = isinstance(error, MemoryError) or any(text in str(error).lower() for text in _OUT_OF_MEMORY)
        return is_short and self._unload_oldest(index)

    def _unload_oldest(self, keep: int) -> bool:
        others = [index for index in self._loaded if index != keep and self.sources[index]["format"] != "package"]
        if others:
            self.unload(others[0])
        return bool(others)

    def _load(self, index: int) -> list:
        source = self.sources[index]
        if source["format"] == "package":
            from . import packages

            return packages.load(source)
        from . import model_files

        needed = _size(source["path"]) * _LOAD_FACTOR
        while self._loaded and self._free_bytes() < needed and self._unload_oldest(index):
            continue
        while True:
            try:
                return [model_files.load(source)]
            except (LoadError, RequestError):
                raise
            except Exception as error:
                if not self.make_room_after(error, index):
                    sys.excepthook(type(error), error, error.__traceback__)
                    reason = "{}: {}".format(type(error).__name__, str(error).strip().partition("\n")[0])
                    raise LoadError("cannot load model {}: {}".format(source["name"], reason)) from None

    def _free_bytes(self) -> float:
        free = _kibibytes("/proc/meminfo", "MemAvailable:") * 1024
        if not self._memory_bytes:
            return free
        return min(free, self._memory_bytes * _MEMORY_SHARE - _kibibytes("/proc/self/status", "VmRSS:") * 1024)


def _kibibytes(path: str, field: str) -> int:
    with open(path, encoding="ascii", errors="replace") as file:
        return next((int(line.split()[1]) for line in file if line.startswith(field)), 0)


def _size(path: str) -> int:
    files = [os.path.join(directory, name) for directory, _, names in os.walk(path) for name in names] or [path]
    return sum(os.path.getsize(file) for file in files if os.path.exists(file))
