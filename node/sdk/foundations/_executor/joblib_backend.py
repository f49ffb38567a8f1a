"""The backend ``fnode`` of joblib. Each batch of calls is a job."""

from __future__ import annotations

import sys
import threading
import time
from contextlib import suppress
from typing import Any, Callable, Dict, List, Optional

import joblib
from joblib.parallel import AutoBatchingMixin, ParallelBackendBase

from .._cache.storage import container
from .._functions import pickler
from .._jobs import submit_options
from . import pickling, submitter, worker
from .pool import JobFuture, Pool

_CALLER = "parallel_config"
_INITIALIZER = ("initializer", "initargs")


def run_batch(batch: Callable[[], Any]) -> Any:
    """Returns the results and the seconds."""
    began = time.perf_counter()
    return batch(), time.perf_counter() - began


def run_with_arrays(batch: Callable[[], Any], arrays: List[Any]) -> Any:
    """Also returns, for each array, the positions and the values of the items that the calls have changed."""
    copies = [array.copy() for array in arrays]
    results, seconds = run_batch(batch)
    changes = []
    for array, copy in zip(arrays, copies):
        # Bytes are compared, because NaN differs from itself.
        places = (array.view(f"V{array.itemsize}") != copy.view(f"V{array.itemsize}")).nonzero()
        changes.append((places, array[places]))
    return results, seconds, changes


def _mapped_arrays(batch: Any) -> List[Any]:
    """The arrays in a batch whose changes joblib's own processes would write to a file."""
    numpy, found = sys.modules.get("numpy"), {}

    def note(value: Any) -> Optional[int]:
        if numpy is None or not isinstance(value, numpy.ndarray):
            return None
        base = value
        while base is not None and not isinstance(base, numpy.memmap):
            base = getattr(base, "base", None)
        if base is not None and base.mode in ("r+", "w+") and value.flags.writeable:
            found[id(value)] = value
        return 0

    # The submission explains what cannot be pickled.
    with suppress(Exception):
        container.PickledValue(pickler.Pickler, numpy and batch, note)
    return list(found.values())


class FnodeBackend(AutoBatchingMixin, ParallelBackendBase):
    """:param options: options of ``fnode submit`` for each job."""

    default_n_jobs = -1
    supports_retrieve_callback = True
    supports_timeout = True
    supports_inner_max_num_threads = True
    # In seconds. A job starts in some hundredths of a second, and its first call can take a tenth more.
    MIN_IDEAL_BATCH_DURATION, MAX_IDEAL_BATCH_DURATION = 1.0, 10.0

    def __init__(self, nesting_level: Optional[int] = None, **options: Any) -> None:
        super().__init__(nesting_level=nesting_level)
        self._initializer = {name: options.pop(name) for name in _INITIALIZER if name in options}
        self._of_parallel: Dict[str, Any] = {}
        self._options = submit_options.check(_CALLER, options)
        self._pool: Optional[Pool] = None
        self._limit: Optional[int] = None
        # As with joblib's own processes, an array must not change during a call of `Parallel`.
        self._memo = pickling.Memo()
        # The duration of the batch whose callback runs in this thread.
        self._last = threading.local()

    def effective_n_jobs(self, n_jobs: Optional[int]) -> int:
        """With 1, joblib runs the calls in this process. So a negative number gives at least 2."""
        if n_jobs == 0:
            raise ValueError("n_jobs must not be 0; use -1 for the whole cluster")
        if n_jobs is None or n_jobs > 0:
            return n_jobs or 1
        slots = submitter.count_slots(float(self._options.get("cpus", 1)), 0, int(self._options.get("gpus", 0)))
        return max(2, slots + 1 + n_jobs)

    def configure(self, n_jobs: Optional[int] = 1, parallel: Any = None, **given: Any) -> int:
        """Called at the beginning of each `Parallel`."""
        worker.stop_loading_script()
        # The others are about joblib's own processes and their temporary files.
        of_joblib = "max_nbytes temp_folder mmap_mode prefer require verbose context idle_worker_timeout".split()
        self._of_parallel = {name: value for name, value in given.items() if name not in of_joblib}
        self.parallel, count = parallel, self.effective_n_jobs(n_jobs)
        self._limit = None if n_jobs == -1 else count
        return count

    def submit(self, func: Callable[[], Any], callback: Optional[Callable[[Any], None]] = None) -> JobFuture:
        """Errors go into the future, because joblib also calls this in callbacks, where nobody would see them."""
        try:
            if self._pool is None:
                self._pool = Pool(self._submitter(), self._limit, archives=True, fetches=True)
            pool, arrays = self._pool, _mapped_arrays(func)
            tasks = pool.submitter.pack(run_with_arrays, [[((func, arrays), {})]], self._memo)
            (future,) = pool.add(tasks, is_batch=False)
            vars(future)["arrays"] = arrays
        except Exception as error:
            future = JobFuture()
            future.set_exception(error)
        if callback is not None:
            future.add_done_callback(callback)
        return future

    def _submitter(self) -> submitter.Submitter:
        sender = submitter.Submitter(
            _CALLER, {"name": "joblib", **self._options, **self._initializer, **self._of_parallel}
        )
        if self.inner_max_num_threads is not None:
            sender.job["env"].update(dict.fromkeys(self.MAX_NUM_THREADS_VARS, str(self.inner_max_num_threads)))
        return sender

    # The name before version 1.5.
    apply_async = submit

    def retrieve_result_callback(self, out: JobFuture) -> Any:
        """The results of a batch that has ended. Its changes of mapped arrays are made here, too."""
        results, self._last.seconds, changes = out.result()
        for array, (places, values) in zip(vars(out).pop("arrays", ()), changes):
            array[places] = values
        return results

    def compute_batch_size(self) -> int:
        """The calls of a batch share a directory, so each would continue the checkpoint of the one before."""
        return 1 if self._options.get("checkpoint") else int(super().compute_batch_size())

    def batch_completed(self, batch_size: int, duration: float) -> None:
        """Adapts the size of batches to the time that one has run. joblib's `duration` includes its wait for a CPU."""
        super().batch_completed(batch_size, getattr(self._last, "seconds", duration))

    def stop_call(self) -> None:
        """Called at the end of each call of `Parallel`."""
        self._memo = pickling.Memo()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Stops all jobs. The next call gets a new pool."""
        pool, self._pool = self._pool, None
        if pool is not None:
            pool.terminate()

    def terminate(self) -> None:
        """Called at the end of each `Parallel`. Another one can share this backend, so its jobs go on."""
        pool, self._pool = self._pool, None
        if pool is not None:
            pool.close()
        self.reset_batch_stats()


def register() -> None:
    """Makes joblib find the backend by its name."""
    joblib.register_parallel_backend("fnode", FnodeBackend)
