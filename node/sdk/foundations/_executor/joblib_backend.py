"""The backend ``fnode`` of joblib. Each batch of calls is a job."""

from __future__ import annotations

import threading
import time
from typing import Any, Callable, Optional

import joblib
from joblib.parallel import AutoBatchingMixin, ParallelBackendBase

from .._jobs import submit_options
from . import pickling, submitter, worker
from .pool import JobFuture, Pool

_CALLER = "parallel_config"


def run_batch(batch: Callable[[], Any]) -> Any:
    """Returns the results and the seconds."""
    began = time.perf_counter()
    return batch(), time.perf_counter() - began


class FnodeBackend(AutoBatchingMixin, ParallelBackendBase):
    """:param options: options of ``fnode submit`` for each job."""

    default_n_jobs = -1
    supports_retrieve_callback = True
    supports_timeout = True
    # In seconds. A job starts in some hundredths of a second, and its first call can take a tenth more.
    MIN_IDEAL_BATCH_DURATION, MAX_IDEAL_BATCH_DURATION = 1.0, 10.0

    def __init__(self, nesting_level: Optional[int] = None, **options: Any) -> None:
        super().__init__(nesting_level=nesting_level)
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

    def configure(self, n_jobs: Optional[int] = 1, parallel: Any = None, **_: Any) -> int:
        """Called at the beginning of each `Parallel`."""
        worker.stop_loading_script()
        self.parallel, count = parallel, self.effective_n_jobs(n_jobs)
        self._limit = None if n_jobs == -1 else count
        return count

    def submit(self, func: Callable[[], Any], callback: Optional[Callable[[Any], None]] = None) -> JobFuture:
        """Errors go into the future, because joblib also calls this in callbacks, where nobody would see them."""
        try:
            if self._pool is None:
                options = {"name": "joblib", **self._options}
                self._pool = Pool(submitter.Submitter(_CALLER, options), self._limit, archives=True)
            pool = self._pool
            (future,) = pool.add(pool.submitter.pack(run_batch, [[((func,), {})]], self._memo), is_batch=False)
        except Exception as error:
            future = JobFuture()
            future.set_exception(error)
        if callback is not None:
            future.add_done_callback(callback)
        return future

    # The name before version 1.5.
    apply_async = submit

    def retrieve_result_callback(self, out: JobFuture) -> Any:
        """The results of a batch that has ended."""
        results, self._last.seconds = out.result()
        return results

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
