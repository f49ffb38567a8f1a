"""`foundations.Executor`."""

from __future__ import annotations

import collections
import concurrent.futures
import itertools
import math
import operator
import time
import weakref
from typing import Any, Callable, Deque, Iterable, Iterator, List, Optional, TypeVar

from .._errors import SubmissionError
from . import submitter, worker
from .pool import JobFuture, Pool

T = TypeVar("T")

# `map` makes at most this many jobs for each one that the cluster can run at a time, so that all end at about the same
# time. It allows at least `_JOBS_MIN`, because the first calls may be the long ones, and nodes may join.
_JOBS_PER_SLOT, _JOBS_MIN = 8, 32


class Executor(concurrent.futures.Executor):
    """Runs calls of functions as jobs of the cluster, like a `concurrent.futures.ProcessPoolExecutor`.

    The jobs get a copy of the working directory as it is when the executor is created. The files that a call writes
    come back with its result. An idle executor reserves nothing. A call whose node is lost runs again.
    ``docs/guides/executor.md`` in the repository has the details.

    :param max_workers: maximum number of jobs at a time. The default is as many as fit.
    :param initializer: a function that each job calls with `initargs` before its calls. If it raises, they fail.
    :param cpus: number of CPUs of each call. The default is 1.
    :param gpus: number of GPUs of each call.
    :param memory: memory of each call, such as ``"8GiB"``.
    :param options: other options of ``fnode submit``, as for `submit`. Jobs start warm unless ``warm=False``.
    :raises TypeError: an option does not exist.
    :raises ConfigurationError: the value of an option is invalid.
    :raises NoDaemonError: no daemon runs on this machine.

    Example::

        import foundations

        with foundations.Executor(cpus=2, memory="4GiB") as pool:
            print(pool.submit(pow, 2, 10).result())
            print(list(pool.map(abs, range(-3, 3))))
    """

    def __init__(
        self,
        max_workers: Optional[int] = None,
        *,
        initializer: Optional[Callable[..., object]] = None,
        initargs: Iterable[Any] = (),
        cpus: Optional[float] = None,
        gpus: Optional[int] = None,
        memory: Optional[str] = None,
        **options: Any,
    ) -> None:
        if max_workers is not None and operator.index(max_workers) <= 0:
            raise ValueError("max_workers must be greater than 0")
        self._limit = max_workers
        self._pool: Optional[Pool] = None
        if not worker.is_loading_script():
            options.update(initializer=initializer, initargs=initargs)
            sender = submitter.Submitter("Executor", dict(options, cpus=cpus, gpus=gpus, memory=memory))
            self._pool = Pool(sender, max_workers, fetches=True)
            # The calls of an executor that nobody refers to go on.
            weakref.finalize(self, self._pool.close).atexit = False  # type: ignore[misc]

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> concurrent.futures.Future[T]:
        """Runs ``fn(*args, **kwargs)`` in a job, with the arguments as they are now.

        The future can be cancelled until the job runs. Its ``job_id`` names the job once it is submitted. Its exception
        is that of the call, with the traceback of the job as its cause. It is a `RemoteException` if the job ended in
        another way, and a `SubmissionError` if the call cannot be pickled or the node did not accept it.

        :raises RuntimeError: the executor was shut down.
        """
        pool = self._open_pool()
        try:
            tasks = pool.submitter.pack(fn, [[(args, kwargs)]])
        except SubmissionError as error:
            failed = JobFuture()
            failed.set_exception(error)
            return failed
        return pool.add(tasks, is_batch=False)[0]

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: Optional[float] = None,
        chunksize: Optional[int] = None,
        buffersize: Optional[int] = None,
    ) -> Iterator[T]:
        """Submits a call for each item, and returns the results in their order.

        The iterator raises the first exception in that order. The remaining calls are then cancelled. At a quota for
        waiting jobs, the other calls wait in this process.

        :param timeout: seconds from now after which the iterator raises `concurrent.futures.TimeoutError`.
        :param chunksize: number of calls that one job runs. By default, up to 32 calls get a job each, and more calls
            are divided so that there are eight jobs for each one that the cluster can run at a time. The calls of a
            job share its directory. With `checkpoint`, each call gets a job by default.
        :param buffersize: maximum number of jobs whose results were not read yet. The items are then read as they are
            needed, and the default of `chunksize` is 1.
        :raises SubmissionError: a call cannot be pickled.
        """
        for name, value in (("chunksize", chunksize), ("buffersize", buffersize)):
            if value is not None and operator.index(value) < 1:
                raise ValueError(f"{name} must be at least 1")
        deadline = None if timeout is None else time.monotonic() + timeout
        pool = self._open_pool()
        calls: Iterator[Any] = zip(zip(*iterables), itertools.repeat({}))
        if chunksize is None and buffersize is None:
            listed = list(calls)
            calls, chunksize = iter(listed), self._chunksize(pool, len(listed))
        batches = iter(lambda: list(itertools.islice(calls, chunksize or 1)), [])

        def submit(count: Optional[int]) -> List[JobFuture]:
            some = list(itertools.islice(batches, count))
            return self._open_pool().add(pool.submitter.pack(fn, some), is_batch=True) if some else []

        return _results(collections.deque(submit(buffersize)), submit, deadline)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accepts no more calls.

        :param wait: whether to return only when all calls have ended. The program waits for them at its end anyway.
        :param cancel_futures: whether to cancel the calls that do not run yet.
        """
        if self._pool is not None:
            self._pool.close()
            if cancel_futures:
                self._pool.cancel()
            if wait:
                self._pool.join()

    def terminate_workers(self) -> None:
        """Shuts the executor down, and also stops the calls that run. Their futures get a `RemoteException`."""
        if self._pool is not None:
            self._pool.terminate()

    def __exit__(self, kind: Any, error: Any, trace: Any) -> None:
        if isinstance(error, KeyboardInterrupt):
            self.terminate_workers()
        else:
            self.shutdown()

    def _open_pool(self) -> Pool:
        worker.stop_loading_script()
        if self._pool is None:
            raise SubmissionError("a call cannot use the executor of its script; create another one in the function")
        self._pool.check_open()
        return self._pool

    def _chunksize(self, pool: Pool, calls: int) -> int:
        job = pool.submitter.job
        # The calls of one job share its directory, so each would continue the checkpoint of the one before.
        if calls <= _JOBS_MIN or job.get("checkpoint"):
            return 1
        slots = self._limit or submitter.count_slots(job["cpu_milli"] / 1000, job["memory_bytes"], job["gpus"])
        return math.ceil(calls / max(_JOBS_MIN, _JOBS_PER_SLOT * slots))


def _results(
    futures: Deque[JobFuture], submit: Callable[[int], List[JobFuture]], deadline: Optional[float]
) -> Iterator[Any]:
    try:
        while futures:
            results, error = futures[0].result(None if deadline is None else deadline - time.monotonic())
            futures.popleft()
            if error is None:
                futures.extend(submit(1))
            yield from results
            if error is not None:
                raise error
    finally:
        for future in futures:
            future.cancel()
