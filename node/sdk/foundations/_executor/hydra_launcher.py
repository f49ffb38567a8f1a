"""What ``hydra_plugins/fnode_launcher.py`` does: `launch` in the program of the user, and `_Run` in each job."""

from __future__ import annotations

import logging
import os
import posixpath
import re
from concurrent.futures import as_completed
from pathlib import Path
from typing import Any, Dict, Iterator, List, Sequence, cast

from hydra.core.hydra_config import HydraConfig
from hydra.core.singleton import Singleton
from hydra.core.utils import JobReturn, JobStatus, configure_log, filter_overrides, run_job, setup_globals
from omegaconf import OmegaConf, open_dict, read_write
from omegaconf.basecontainer import BaseContainer

from .. import _client
from .._errors import DaemonError
from .._functions import script
from .._process import end
from . import outcome, submitter, worker
from .pool import JobFuture, Pool

log = logging.getLogger(__name__)
_BUILT_IN = re.compile(r"oc\..*|now|hydra|python_version")


def launch(overrides: Sequence[Sequence[str]], first: int, context: Any, function: Any, config: Any) -> List[Any]:
    """Runs a job for each list of overrides, and copies what it writes to Hydra's output directory back to here."""
    worker.stop_loading_script()
    setup_globals()
    configure_log(config.hydra.hydra_logging, config.hydra.verbose)
    sweep_dir = Path(str(config.hydra.sweep.dir))
    sweep_dir.mkdir(parents=True, exist_ok=True)
    # A directory outside of the project belongs to the machine of each job, which may share it with this one.
    is_own = Path.cwd() in (sweep_dir.resolve(), *sweep_dir.resolve().parents)
    remote_dir = sweep_dir.resolve().relative_to(Path.cwd()) if is_own else sweep_dir.resolve()
    if not is_own:
        log.warning(f"{remote_dir} is outside of the project, so the files that jobs write there stay on their nodes")
    log.info(f"Launching {len(overrides)} jobs on fnode")
    configs = [context.config_loader.load_sweep_config(config, list(own)) for own in overrides]
    for number, (own, job_config) in enumerate(zip(overrides, configs), first):
        log.info(f"\t#{number} : {' '.join(filter_overrides(own))}")
        with read_write(job_config.hydra), open_dict(job_config.hydra):
            job_config.hydra.job.id = job_config.hydra.job.num = number
            job_config.hydra.sweep.dir = remote_dir.as_posix()
    options = OmegaConf.to_container(config.hydra.launcher, resolve=True)
    del options["_target_"]
    limit = options.pop("max_workers", None)
    options["name"] = options.get("name") or config.hydra.job.name
    pool = Pool(submitter.Submitter("hydra.launcher", options), limit)
    try:
        run = _Run(context, function)
        futures = pool.add(pool.submitter.pack(run, [[((own,), {})] for own in configs]), is_batch=False)
        if end.has_own_job():
            # The logs that are fetched below would otherwise be the metrics of the launcher.
            end.end_job()
        for future in cast(Iterator[JobFuture], as_completed(futures)):
            log.info(f"\t#{first + futures.index(future)} has ended; see: fnode logs {future.job_id}")
            if is_own and future.job_id:
                _fetch_outputs(future.job_id, pool.submitter.job.get("chdir") or ".", remote_dir.as_posix())
    finally:
        pool.terminate()
    return [_job_return(*ended) for ended in zip(futures, configs)]


class _Run:
    """The function of the jobs, with the state of Hydra in this process."""

    def __init__(self, context: Any, function: Any) -> None:
        self.__name__ = getattr(function, "__name__", "hydra")
        self.function, self.context, self.state = function, context, Singleton.get_state()
        # The job has its own versions of the built-in resolvers.
        resolvers = self.state["omegaconf_resolvers"].items()
        self.state["omegaconf_resolvers"] = {name: it for name, it in resolvers if not _BUILT_IN.fullmatch(name)}

    def __call__(self, config: Any) -> Any:
        Singleton.set_state(dict(self.state, omegaconf_resolvers=self._resolvers()))
        setup_globals()
        with read_write(config.hydra), open_dict(config.hydra):
            config.hydra.runtime.cwd = os.getcwd()
        HydraConfig.instance().set_config(config)
        returned = run_job(
            hydra_context=self.context,
            task_function=self.function,
            config=config,
            job_dir_key="hydra.sweep.dir",
            job_subdir_key="hydra.sweep.subdir",
        )
        if not script.is_repetition:
            _track(returned)
        # The configurations cannot be pickled here, because Hydra has loaded the modules of their classes twice.
        folder = returned.working_dir
        return returned.return_value, os.curdir if folder == os.getcwd() else folder

    def _resolvers(self) -> Dict[str, Any]:
        return {**BaseContainer._resolvers, **self.state["omegaconf_resolvers"]}


def _track(returned: Any) -> None:
    """Logs the overrides as parameters, and a number that the function returns as a metric. Raises its exception."""
    from .._json_values import is_single
    from .._tracking.metrics import log_metric
    from .._tracking.parameters import log_params

    params = {}
    for override in returned.overrides:
        key, _, text = override.lstrip("+").partition("=")
        try:
            value = OmegaConf.select(returned.cfg, key, default=text)
        except Exception:
            # The key is no path of the configuration, or its value cannot be resolved outside of the run.
            value = text
        params[key] = value if is_single(value) else text
    log_params(params)
    value = returned.return_value
    if is_single(value) and not isinstance(value, (str, bool, type(None))):
        log_metric("objective", value)


def _job_return(future: Any, config: Any) -> Any:
    hydra_config = OmegaConf.masked_copy(config, "hydra")
    with read_write(config), open_dict(config):
        del config["hydra"]
    overrides: Any = OmegaConf.to_container(hydra_config.hydra.overrides.task, resolve=False)
    returned = JobReturn(overrides, config, hydra_config)
    returned.task_name, error = hydra_config.hydra.job.name, future.exception()
    returned.status = JobStatus.COMPLETED if error is None else JobStatus.FAILED
    returned.return_value, folder = future.result() if error is None else (error, os.curdir)
    returned.working_dir = os.path.abspath(folder)
    return returned


def _fetch_outputs(job_id: str, start: str, folder: str) -> None:
    client, route = _client.default(), f"/jobs/{_client.segment(job_id)}/files"
    try:
        # Links come last, so that nothing is written through one.
        for file in sorted(client.request("GET", route)["files"], key=lambda it: it["kind"] == "link"):
            path = posixpath.relpath(file["path"], start)
            is_inside = not posixpath.relpath(path, folder).startswith("..") and path != outcome.FILE
            if not is_inside:
                continue
            Path(path).parent.mkdir(parents=True, exist_ok=True)
            if os.path.islink(path) or os.path.isfile(path):
                os.remove(path)
            if file["kind"] == "link":
                os.symlink(file["target"], path)
            elif file["kind"] == "empty_directory":
                os.makedirs(path, exist_ok=True)
            else:
                with open(path, "wb") as copy:
                    copy.writelines(client.download(f"{route}/{_client.segment(file['path'])}"))
    except (DaemonError, OSError) as error:
        log.warning(f"The outputs of job {job_id} were not copied: {error}; get them with: fnode job get {job_id}")
