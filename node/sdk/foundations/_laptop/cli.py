"""The command ``fnode`` of the wheel ``fnode-client``: the daily commands, for a machine without a node."""

from __future__ import annotations

import argparse
import codecs
import contextlib
import getpass
import json
import math
import os
import re
import signal
import ssl
import sys
import time
from typing import Any, Mapping, NoReturn, Sequence

from .. import __version__, _client, _home, _project, _system
from .._errors import (
    CommandError,
    ConfigurationError,
    DaemonError,
    FoundationsError,
    NotFoundError,
    RefusedError,
    brief,
)
from .._jobs.deployment import _LogReader, _retry
from .._jobs.metric_values import statistics
from . import download, download_files, login, run, screen, sessions, submit, text, tracking, transport, waiting
from .text import counted, printable, size_text

_UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800}
_NOT_FINITE = ({"f": "nan"}, {"f": "inf"}, {"f": "-inf"})
_GROUPS = {
    "Daily work": ("run", "submit", "jobs", "show", "logs", "wait", "stop", "job"),
    "Interactive work": ("forward", "ssh-config", "ssh-proxy"),
    "Setup": ("login", "secret"),
}
_EXAMPLES = """EXAMPLES:
  fnode login https://lab-a:4682
  fnode run --gpus 1 -- python train.py
  fnode jobs --state running
  fnode logs 0193c2 --tail 20 -f
  fnode job get 0193c2 --to results
  fnode secret set HF_TOKEN < token.txt
  fnode ssh-config >> ~/.ssh/config
  fnode forward 0193c2 6006

This machine has no node. All other commands of fnode work on the machines of the lab."""
_SUBMIT_HELP = """Usage: fnode submit [OPTIONS] [DIR] -- COMMAND...

It has the options of the lab's version of fnode. To list them, first run: fnode login URL"""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        if "invalid choice" in message:
            message = f"{message.partition('choice: ')[2].partition(' (')[0]} is not a command on a laptop"
        raise ConfigurationError(f"{message}; see {self.prog} --help")


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs a command. Returns 0, or 1 if it failed, 2 for wrong usage, and 130 after Ctrl-C."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    for stream in sys.stdout, sys.stderr:
        # Pipes of Windows have an encoding that lacks most characters.
        getattr(stream, "reconfigure", lambda errors: None)(errors="replace")
    try:
        at = int(words[:1] == ["--json"])
        if words[at : at + 1] == ["submit"]:
            return _submit(words[:at] + words[at + 1 :])
        if words[at : at + 1] == ["run"]:
            return _run(words[:at] + words[at + 1 :])
        # `argparse` would take the value in `--sort -duration` for an option.
        while "--sort" in words[:-1]:
            at = words.index("--sort")
            words[at : at + 2] = ["--sort=" + words[at + 1]]
        options = _parser().parse_args(words or ["--help"], argparse.Namespace(json=False, kind=""))
        if getattr(options, "job", "") is None:
            options.job = _newest()
        return options.run(options) or 0
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0
    except (FoundationsError, OSError) as error:
        _say(brief(str(error)))
        return 2 if isinstance(error, ConfigurationError) else 1


def _parser() -> argparse.ArgumentParser:
    def add(commands: Any, name: str, summary: str, run: Any, *jobs: Any) -> Any:
        parser = commands.add_parser(name, help=summary, description=summary, **style)
        parser.add_argument("--json", **as_json)
        parser.set_defaults(run=run)
        for count in jobs:
            parser.add_argument("job", nargs=count, metavar="JOB", help="Id, unique prefix or name of a job")
        return parser

    style: dict[str, Any] = {"epilog": _EXAMPLES, "formatter_class": argparse.RawDescriptionHelpFormatter}
    style["allow_abbrev"] = False
    as_json: dict[str, Any] = {"action": "store_true", "default": argparse.SUPPRESS, "help": "Print the result as JSON"}
    top = _Parser(prog="fnode", usage="fnode [OPTIONS] COMMAND", **style)
    top.add_argument("--version", "-V", action="version", version=f"fnode {__version__}")
    top.add_argument("--json", **as_json)
    commands = top.add_subparsers(prog="fnode", metavar="COMMAND", required=True, help=argparse.SUPPRESS)
    one = add(
        commands, "login", "Connect to a lab. The token comes from FNODE_TOKEN, standard input or a prompt", _login
    )
    one.add_argument(
        "url", nargs="?", metavar="URL", help="Address of the TLS port of a node. Without it, show the login"
    )
    one.add_argument("--fingerprint", metavar="SHA256", help="Fingerprint that the certificate of the node must have")
    one.add_argument("--forget", action="store_true", help="Remove the token and the list of nodes from this machine")
    add(commands, "run", "Run a command in the lab as if it ran here, and bring its files back", None)
    add(commands, "submit", "Run a command in a copy of a directory", None)
    job = commands.add_parser("job", description="Show a job, wait for it, or get its files", **style)
    job.set_defaults(kind="job")
    verbs = job.add_subparsers(metavar="COMMAND", required=True)
    for group, name in (commands, "jobs"), (verbs, "list"):
        one = add(group, name, "List jobs, the newest first", _jobs)
        for option in "project", "state", "node", "name", "user":
            one.add_argument("--" + option, default="", help=f"Only jobs with this {option}")
        one.add_argument(
            "--where", default="", metavar="FILTER", help="Only jobs that match, such as 'metric:loss < 1'"
        )
        one.add_argument(
            "--age", type=_seconds, metavar="DURATION", help="Only jobs that were submitted within this time"
        )
        one.add_argument("--sort", default="", metavar="KEY", help="Column to sort by, such as min:loss")
        one.add_argument("--all", "-a", action="store_true", help="Include archived jobs")
        one.add_argument(
            "--all-projects", action="store_true", help="Jobs of all projects, even if fnode.toml names one"
        )
        one.add_argument(
            "--mine", action="store_true", help="Only your own jobs, in the project of the current directory"
        )
        one.add_argument("--params", action="store_true", help="Show the parameters")
        one.add_argument("--metrics", action="store_true", help="Show the last values of the metrics")
        one.add_argument("--limit", "-n", type=_count, default=50, metavar="N", help="Number of jobs [default: 50]")
        one.add_argument("array", nargs="?", metavar="ARRAY", help="List the jobs of this array")
        one = add(group, "logs", "Print the output of a job", _logs, "?")
        one.add_argument("--follow", "-f", action="store_true", help="Go on until the job ends")
        one.add_argument("--tail", "-n", type=_count, metavar="LINES", help="Only the last lines")
        one.add_argument("--since", type=_seconds, metavar="DURATION", help="Only the lines of this time, such as 10m")
        one.add_argument("--attempt", default="", help="The log of this attempt instead of the latest one")
        one.add_argument(
            "--rank", type=_rank, default=0, metavar="N", help="For a job on several nodes: the node, counted from 0"
        )
        add(group, "stop", "Stop jobs", _stop, "+")
        add(group, "show", "Show the details of a job", _show, "?")
        one = add(group, "wait", "Wait until jobs have ended. The exit code is 1 unless all have completed", _wait, "+")
        one.add_argument("--propagate", action="store_true", help="Exit with the exit code of the job")
        one.add_argument(
            "--any", action="store_true", help="Wait only for the first of the jobs to end, and report that one"
        )
        one.add_argument(
            "--timeout", type=_seconds, metavar="DURATION", help="Maximum time to wait. The jobs then continue"
        )
        one.add_argument(
            "--timeout-code", type=waiting.exit_code, metavar="CODE", help="Exit code after --timeout [default: 1]"
        )
    one = add(verbs, "get", "Copy files of a job into a directory, while it runs or after its end", _get, "?")
    one.add_argument(
        "paths", nargs="*", metavar="PATH", help="Files and directories [default: all that the job changed]"
    )
    one.add_argument("--to", metavar="DIR", help="Directory for the files [default: the id of the job]")
    which = one.add_mutually_exclusive_group()
    which.add_argument("--whole", action="store_true", help="Also copy the submitted files")
    which.add_argument("--submitted", action="store_true", help="Copy the files as they were submitted")
    add(verbs, "files", "List the files of a job", _files, None)
    secret = commands.add_parser("secret", description="Manage your secrets, and those of projects", **style)
    verbs = secret.add_subparsers(metavar="COMMAND", required=True)
    for name, method, summary in (
        ("set", "PUT", "Store a secret from standard input"),
        ("remove", "DELETE", "Delete a secret"),
    ):
        one = add(verbs, name, summary, _change_secret)
        one.add_argument("name", metavar="NAME", help="The variable in which jobs get it with --secret NAME")
        one.add_argument("--project", metavar="NAME", help="The project that owns the secret, in place of you")
        one.set_defaults(method=method)
    add(verbs, "list", "List the names of your secrets", _secrets)
    _add_sessions(lambda *arguments: add(commands, *arguments))
    top.description = _overview(commands.choices)
    return top


def _overview(commands: Mapping[str, argparse.ArgumentParser]) -> str:
    """Lists the commands in groups, which `argparse` cannot do. Each has the first sentence of its description."""
    groups = [
        f" {title}" + "".join(f"\n  {name:12}{str(commands[name].description).partition('. ')[0]}" for name in names)
        for title, names in _GROUPS.items()
    ]
    return "Use the machines of a lab from a laptop (preview on macOS and Windows)\n\ncommands:\n" + "\n\n".join(groups)


def _add_sessions(add: Any) -> None:
    one = add("forward", "Make ports of a running job available here. All local users can connect", _forward, None)
    one.add_argument("ports", nargs="+", type=sessions.port_pair, metavar="[LOCAL:]PORT", help="Port of the job")
    add("ssh-config", "Print the settings for ssh, scp and VS Code. The host is JOB.fnode", _ssh_config)
    one = add("ssh-proxy", "Connect ssh to a running job. The settings of ssh-config call this", _ssh_proxy)
    one.add_argument("--key", required=True, metavar="PATH", help="Private key of ssh. It is created if it is missing")
    one.add_argument("--config-home", metavar="DIR", help="The XDG_CONFIG_HOME of fnode login")
    one.add_argument("host", metavar="HOST", help="The job, with or without .fnode at its end")
    one.add_argument("user", metavar="USER", help="Name with which ssh logs in")


def _seconds(given: str) -> int:
    parts = re.findall(r"(\d+)([smhdw])", given)
    if not parts or "".join(map("".join, parts)) != given:
        raise argparse.ArgumentTypeError("not a duration; write for example 90s, 15m, 2h or 3d")
    return sum(int(number) * _UNITS[unit] for number, unit in parts)


def _count(given: str) -> int:
    if not re.fullmatch("[1-9][0-9]{0,6}", given):
        raise argparse.ArgumentTypeError("not a number from 1 to 9999999")
    return int(given)


def _rank(given: str) -> int:
    if not re.fullmatch("[0-9]{1,7}", given):
        raise argparse.ArgumentTypeError("not a number from 0 to 9999999")
    return int(given)


def _connect() -> _client.Client:
    _client.replace_transport(transport.shared())
    return _client.default()


def _say(message: str) -> None:
    print("fnode: " + printable(message), file=sys.stderr, flush=True)


def _print(as_json: bool, value: Any, plain: str) -> None:
    print(json.dumps(value, indent=2) if as_json else plain, flush=True)


def _login(options: argparse.Namespace) -> None:
    if options.forget:
        with contextlib.suppress(FileNotFoundError):
            os.remove(_home.login_file())
        done = "this machine has no login any more; to end the token itself, run on a node: fnode token revoke"
        return _print(options.json, {"done": done}, done)
    if options.url:
        url = login.url(options.url)
        port = login.Port(url, [_confirmed_fingerprint(url, options.fingerprint)])
        lab = transport.HttpsTransport(login.Login(_read_token(), [port]))
    else:
        lab = transport.shared()
    identity = _client.Client(lab).request("GET", "/whoami")
    lab.learn_nodes()
    if options.url:
        with contextlib.suppress(DaemonError):
            before = login.saved()
            if before and before.cluster == lab.login.cluster:
                lab.login.ports += [it for it in before.ports if it.is_given and it.url != url]
                lab.learn_nodes()
        lab.login.save()
    user, urls = identity["user"]["name"], [port.url for port in lab.login.ports]
    shown = screen.fields(
        {"user": user, "scope": identity["scope"], "project": identity["project"], "nodes": ", ".join(urls)}
    )
    _print(
        options.json, {"user": user, "scope": identity["scope"], "project": identity["project"], "nodes": urls}, shown
    )


def _confirmed_fingerprint(url: str, given: str | None) -> str:
    """The fingerprint of the node, if the user or a certificate authority vouches for it."""
    given = given or os.environ.get("FNODE_FINGERPRINT")
    wanted = [login.fingerprint(part) for part in given.split(",")] if given else []
    try:
        try:
            connection, found = transport.connect(url, needs_authority=not wanted)
            wanted = wanted or [found]
        except ssl.SSLCertVerificationError:
            connection, found = transport.connect(url, needs_authority=False)
        connection.close()
    except OSError as error:
        remedy = "use the port of the setting page of a node, which fnode token create prints"
        raise CommandError(f"cannot connect to {url}: {transport.reason(error)}; {remedy}") from None
    if found in wanted:
        return found
    what = f"the certificate of {url} has the fingerprint {login.shown(found)}"
    if wanted:
        raise CommandError(f"{what}, not the given one; ask the owner of the node whether it has a new certificate")
    if sys.stdin.isatty():
        _say(f"{what}. Is it the one that fnode token create has printed? [y/N]")
        if sys.stdin.readline().strip().lower() in ("y", "yes"):
            return found
    raise CommandError(f"{what}; if fnode token create has printed the same, repeat it with --fingerprint")


def _read_token() -> str:
    try:
        given = os.environ.get("FNODE_TOKEN")
        return login.token(
            given or (getpass.getpass("token: ") if sys.stdin.isatty() else text.decode(sys.stdin.buffer.read()))
        )
    except (ValueError, EOFError):
        return login.token("")


def _change_secret(options: argparse.Namespace) -> None:
    value = None
    if options.method == "PUT":
        given = getpass.getpass("value: ") if sys.stdin.isatty() else text.decode(sys.stdin.buffer.read())
        value = re.sub(r"\r?\n\Z", "", given).encode()
    name = f"{options.project}/{options.name}" if options.project else options.name
    done = _connect().request(options.method, "/secrets/" + _client.segment(name), value)
    _print(options.json, done, done["done"])


def _secrets(options: argparse.Namespace) -> None:
    found = _connect().request("GET", "/secrets")
    _print(options.json, found, "\n".join(found["names"]))


def _project_here() -> str:
    submission = submit.Submission(transport.shared(), {"arguments": ["--", "true"]}, _say, os.getcwd())
    return str(submission.plan["request"]["project"])


def _newest() -> str:
    """The user's newest job in the project of this directory, or of one above it."""
    user = _connect().request("GET", "/whoami")["user"]["name"]
    default = _project_here()
    for project in filter(None, [default, *reversed(os.getcwd().split(os.sep)[:-1])]):
        with contextlib.suppress(RefusedError):
            for job in _connect().request("GET", "/jobs?" + _client.query(dict(project=project, user=user, limit="1")))[
                "jobs"
            ]:
                _say(f"job {job['id']} is your newest in project {project}")
                return str(job["id"])
    raise ConfigurationError(f"you have no job in project {default}; name a JOB from fnode jobs")


def _wants_help_without_lab(arguments: list[str]) -> bool:
    return arguments in (["--help"], ["-h"]) and not (os.environ.get("FNODE_URL") or login.saved())


def _run(arguments: list[str]) -> int:
    if _wants_help_without_lab(arguments):
        print(_SUBMIT_HELP.replace("submit", "run"))
        return 0
    _connect()
    return run.run(transport.shared(), arguments, _say)


def _submit(arguments: list[str]) -> int:
    if _wants_help_without_lab(arguments):
        print(_SUBMIT_HELP)
        return 0
    client = _connect()
    submission = submit.Submission(transport.shared(), {"arguments": submit.with_local_values(arguments)}, _say)
    plan = submission.plan
    if "help" in plan:
        print(plan["help"], end="")
        return 0
    answer = dict(submission.submit(), sent_bytes=submission.sent_bytes)
    job, holders = answer["id"], [node["name"] for node in answer["held_by"]]
    fields = {"job": job + f" ({answer['jobs']} jobs)" * (answer["jobs"] > 1)}
    if submission.bundle:
        bundle = answer["bundle"] = {name: submission.bundle[name] for name in ("manifest", "files", "total_bytes")}
        sizes = f"{size_text(bundle['total_bytes'])}; sent {size_text(submission.sent_bytes)}"
        fields["bundle"] = f"{counted(bundle['files'], 'file')}, {sizes}"
    fields["held by"] = f"{counted(len(holders), 'node')}: {', '.join(holders)}" if holders else ""
    fields["state"] = _state(
        answer, answer.get("explanation", {}).get("summary") if answer["state"] == "queued" else ""
    )
    if plan.get("quiet") and not plan["json"]:
        print(job, flush=True)
        if not (plan["wait"] or plan["propagate"]):
            return 0
        return _exit_code(_ended(client, job), plan["propagate"])
    if not (plan["follow"] or plan["wait"] or plan["propagate"]):
        _print(plan["json"], answer, screen.fields({**fields, "next": f"fnode logs -f {job}    fnode stop {job}"}))
        return 0
    is_following = plan["follow"] and answer["jobs"] == 1
    if not plan["json"]:
        print(screen.fields(fields), file=sys.stderr, flush=True)
    elif is_following:
        print(json.dumps(answer), flush=True)
    try:
        if is_following:
            _write_log(_LogReader(job, None).pieces(), plan["json"])
        ended = _ended(client, job)
    except KeyboardInterrupt:
        _say(f"the job goes on; stop it with: fnode stop {job}")
        raise
    if plan["json"]:
        print(json.dumps(ended, indent=None if is_following else 2))
    return _exit_code(ended, plan["propagate"])


def _state(job: dict[str, Any], reason: str | None = None) -> str:
    if job["state"] in ("failed", "stopped", "skipped") and "ending" in job:
        reason = job["ending"]["text"]
    reason = reason or job.get("reason")
    return job["state"] + (f" on {job['node']['name']}" if "node" in job else "") + (f": {reason}" if reason else "")


def _end_at_ctrl_c() -> None:
    """On Windows, Python would notice Ctrl-C only when the node sends something."""
    if not _system.IS_POSIX:
        signal.signal(signal.SIGINT, signal.SIG_DFL)


def _ended(client: _client.Client, given: str) -> dict[str, Any]:
    _end_at_ctrl_c()
    job = _retry(lambda: client.job(given))
    job_id = job["id"]
    while job["state"] not in waiting.ENDED:
        job = _retry(lambda: client.wait(job_id, 30))
    return job


def _exit_code(job: dict[str, Any], propagate: bool) -> int:
    _say(f"job {job['id']} {_state(job)}")
    own = job.get("ending", {}).get("exit_code") or 1
    return 0 if job["state"] == "completed" else own if propagate else 1


def _jobs(options: argparse.Namespace) -> None:
    client = _connect()
    for message in tracking.send_leftovers(transport.shared()):
        _say(message)
    filters = {name: getattr(options, name) for name in ("project", "state", "node", "name", "user", "sort")}
    if options.mine:
        filters["user"] = client.request("GET", "/whoami")["user"]["name"]
    if not (options.project or options.all_projects or options.array):
        filters["project"] = _project_here() if options.mine else _project.of_list(None)
    filters.update(filter=options.where, within_s=str(options.age or ""), all="true" * options.all)
    options.params = options.params or "param:" in options.sort + options.where
    # Only the record has the parameters of the submission.
    filters["record"] = "1" * (options.params and not options.json)
    path = f"/jobs/{_client.segment(options.array)}/members" if options.array else "/jobs"
    jobs: list[dict[str, Any]] = []
    after = ""
    while len(jobs) < options.limit and (after or not jobs):
        limit = str(min(options.limit - len(jobs), _client.PAGE_SIZE))
        try:
            page = client.request("GET", f"{path}?{_client.query(dict(filters, limit=limit, after=after))}")
        except NotFoundError:
            if options.project or options.node or options.array:
                raise
            # The project of this directory has no work yet.
            break
        jobs, after = jobs + page["jobs"], page.get("next", "")
        if not after:
            break
    cells = [_logged(job, options) for job in jobs]
    columns = sorted({column for row in cells for column in row})
    rows = [["ID", "PROJECT", "NAME", "USER", "STATE", "NODE", "SUBMITTED", *(key for _, key in columns), "COMMAND"]]
    for job, logged in zip(jobs, cells):
        values = [_value(logged.get(column, "")) for column in columns]
        row = [job[name] for name in ("id", "project", "name", "user", "state")] + [job.get("node", {}).get("name", "")]
        rows.append([*row, _date(job["submitted_unix_ms"]), *values, " ".join(job["command"])[:60]])
    empty = "there are no such jobs; submit one with: fnode submit -- COMMAND"
    _print(options.json, {"jobs": jobs, "next": after}, screen.table(rows) if jobs else empty)


def _logged(job: dict[str, Any], options: argparse.Namespace) -> dict[tuple[int, str], Any]:
    """The wanted parameters and metrics of a job. The keys have the order and the title of their columns."""
    cells = {(0, name): value for name, value in _params(job).items()} if options.params else {}
    for name, metric in job.get("metrics", {}).items() if options.metrics else ():
        chosen = metric.get("summary", "last")
        cells[1, f"{chosen}:{name}" if metric["count"] > 1 else name] = metric.get(chosen, "")
    for name, value in statistics(job.get("metrics", {})).items():
        if value is not None and any(it in options.sort + options.where for it in (name, name.replace("_step:", ":"))):
            cells[1, name] = value
    return cells


def _params(job: dict[str, Any]) -> dict[str, Any]:
    """The logged parameters, and those of a sweep, a file or the command. Nested names are joined with dots."""
    params = dict(job.get("params", {}))
    given: dict[str, Any] = {}
    submitted = None
    with contextlib.suppress(ValueError):
        submitted = json.loads(job.get("recorded", job).get("params_json", ""))
    for source in submitted, job.get("input_params"):
        given.update(source if isinstance(source, dict) else {})
    pending = sorted(given.items())
    while pending:
        name, value = pending.pop()
        # A script that gets `batch-size` logs it as `batch_size`.
        logged = re.sub("[-.]", "_", name)
        if isinstance(value, dict) and value not in _NOT_FINITE:
            pending += [(f"{name}.{key}", nested) for key, nested in value.items()]
        elif (logged, value) not in params.items():
            params.setdefault(name, value)
    return dict(sorted({**job.get("command_params", {}), **params}.items()))


def _value(value: Any) -> str:
    return (
        f"{value:.6g}" if isinstance(value, float) else str(value.get("f", value) if isinstance(value, dict) else value)
    )


def _date(unix_ms: int | None) -> str:
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(unix_ms / 1000)) if unix_ms else ""


def _route(work: dict[str, Any]) -> str:
    return f"/{work['kind']}s/{_client.segment(work['id'])}"


def _show_other(work: dict[str, Any], as_json: bool, deadline: float | None = None) -> int | None:
    """Prints work that is not a job. Returns 0 if it has completed or is ready, and ``None`` if `deadline` passes first."""
    passing = ("running", "paused") if work["kind"] in ("sweep", "pipeline") else ("starting", "updating")
    while True:
        details = _retry(lambda: _connect().request("GET", _route(work)))
        state = details.get("service", details)["state"]
        if deadline is None or state not in passing:
            break
        if time.monotonic() >= deadline:
            return None
        time.sleep(1)
    fields = {work["kind"]: work["id"], "project": work["project"], "user": work["user"], "state": state}
    print(json.dumps(details) if as_json else screen.fields(fields))
    return int(state not in ("completed", "serving", "idle", "running"))


def _show(options: argparse.Namespace) -> None:
    work = _connect().resolve(options.job, kind=options.kind)
    if work["kind"] != "job" and not options.kind:
        _show_other(work, options.json)
        return
    job = _connect().job(work["id"], current=True)
    fields = {"job": job["id"], **{name: job[name] for name in ("project", "name", "user")}}
    fields.update(state=_state(job), command=" ".join(job["command"]))
    fields.update({name: _date(job.get(name + "_unix_ms")) for name in ("submitted", "started", "ended")})
    for last in job["attempts"][-1:]:
        for part in [last, *last["ranks"]] if last.get("ranks") else []:
            how = part.get("ending", {}).get("text", "running")
            fields[f"rank {part.get('rank', 0)}"] = f"on {part['node']['name']}: {how}"
    metrics: dict[str, Any] = {}
    for name, metric in job.get("metrics", {}).items():
        metrics.update(statistics({name: metric}) if metric["count"] > 1 else {name: metric["last"]})
    params = _params(job)
    if sys.stdout.isatty():
        given = re.findall(r"\w[\w.]*", re.sub(r"\b-", "_", fields["command"]))
        params = dict(sorted(params.items(), key=lambda pair: pair[0] not in given))
    for kind, values in ("params", params), ("metrics", metrics), ("tags", job.get("tags", {})):
        fields[kind] = ", ".join(f"{key}={_value(value)}" for key, value in values.items() if value is not None)
    _print(options.json, job, screen.fields(fields))


def _wait(options: argparse.Namespace) -> int:
    if options.timeout is None and options.timeout_code is not None:
        raise ConfigurationError("--timeout-code needs a limit; add --timeout DURATION")
    _end_at_ctrl_c()
    deadline = math.inf if options.timeout is None else time.monotonic() + options.timeout
    kind, codes = "job" if options.any else options.kind, []
    works = []
    for name in options.job:
        try:
            works.append(_connect().resolve(name, kind=kind, run="true"))
        except RefusedError as error:
            if options.any or len(options.job) == 1:
                raise
            _say(str(error))
            codes.append(1)
    for rivals in [works] if options.any else [[work] for work in works]:
        code = None
        if rivals[0]["kind"] != "job" and not kind:
            code = _show_other(rivals[0], options.json, deadline)
        elif job := waiting.first_to_end(_connect(), [work["id"] for work in rivals], deadline):
            if options.json:
                print(json.dumps(job, indent=None if len(works) > len(rivals) else 2))
            code = _exit_code(job, options.propagate)
        if code is None:
            _say("the time is over, and what has not ended continues")
            return 1 if options.timeout_code is None else int(options.timeout_code)
        codes.append(code)
    return max(codes)


def _stop(options: argparse.Namespace) -> int:
    client, results = _connect(), []
    for job in options.job:
        try:
            work = client.resolve(job, kind=options.kind, run="true", change="true")
            if work["kind"] == "service":
                answer = client.request("PATCH", _route(work), {"stopped": True})
            else:
                answer = client.request("POST", _route(work) + "/stop")
            results.append({"done": f"{work['kind']} {job} will be stopped", **answer})
        except DaemonError as error:
            _say(str(error))
    if results:
        _print(options.json, results if len(options.job) > 1 else results[0], "\n".join(it["done"] for it in results))
    return int(len(results) < len(options.job))


def _logs(options: argparse.Namespace) -> None:
    client = _connect()
    work = client.resolve(options.job, kind=options.kind, run="true")
    jobs = work["jobs"]
    if work["kind"] == "sweep":
        jobs = [work["id"] + ("/best" if client.request("GET", _route(work)).get("best") else "/0")]
    elif work["kind"] == "service":
        jobs = [replica["job"] for replica in client.request("GET", _route(work))["replicas"][:1]]
    if not jobs:
        raise CommandError(f"{work['kind']} {options.job} has no job; see fnode show {options.job}")
    for job in map(client.job, jobs):
        if work["kind"] != "job":
            _say(f"this is job {job['id']} ({job['name']})")
        _log_of(client, job, options)


def _log_of(client: _client.Client, job: dict[str, Any], options: argparse.Namespace) -> None:
    if "array" in job:
        raise CommandError(f"each job of an array has its own log; name one, as in: fnode logs {job['id']}/INDEX")
    since = str(max(int((time.time() - options.since) * 1000), 1)) if options.since else ""
    numbers = {name: str(getattr(options, name) or "") for name in ("tail", "rank")}
    query = _client.query(dict(numbers, since_unix_ms=since, attempt=options.attempt))
    if not options.follow or options.attempt:
        path = f"/jobs/{_client.segment(job['id'])}/log?{query}" + "&follow=1" * options.follow
        if not job["attempts"] and not options.follow:
            return _say(f"job {job['id']} has no output; it is {_state(job)}")
        pieces: Any = client.download(path)
        if options.tail and not options.follow:
            # Of a progress bar, only the last state is news.
            pieces = [re.sub(rb"(?m)^.*\r(?=[^\r\n])", b"", b"".join(pieces))]
        return _write_log(pieces, options.json)
    reader = _LogReader(job["id"], None, options.rank)
    if (options.tail or since) and job["attempts"]:
        start = client._send("GET", f"/jobs/{_client.segment(job['id'])}/log?{query}", None, _client.TIMEOUT_S)
        reader._attempt = start.headers.get(_client.ATTEMPT_HEADER, "")
        reader._offset = int(start.headers.get("fnode-offset", 0))
    _write_log(reader.pieces(), options.json)
    _exit_code(_ended(client, job["id"]), False)


def _write_log(pieces: Any, as_json: bool) -> None:
    _end_at_ctrl_c()
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    for piece in pieces:
        sys.stdout.buffer.write(json.dumps({"log": decoder.decode(piece)}).encode() + b"\n" if as_json else piece)
        sys.stdout.buffer.flush()


def _files(options: argparse.Namespace) -> None:
    pages = download.pages(_connect(), "/jobs/" + _client.segment(options.job), {})
    files = [file for page in pages for file in page["files"]]
    columns = [[size_text(file["size_bytes"]) for file in files], [printable(file["path"]) for file in files]]
    columns.append([file.get("role", "") for file in files])
    _print(options.json, {"files": files}, screen.aligned(columns) if files else "")


def _get(options: argparse.Namespace) -> None:
    job = _connect().job(options.job)["id"]
    to = options.to or job.replace("/", ".")
    if options.submitted:
        got = download.get_submitted(transport.shared(), job, options.paths, to, _say)
    else:
        got = download.get(transport.shared(), job, options.paths, options.whole, to, _say)
    if not options.to:
        download_files.mark_fetched(got["dir"])
    what = f"{counted(got['files'], 'file')}, {size_text(got['total_bytes'])}"
    _print(options.json, got, f"copied {what} of {'running ' * bool(got['attempt'])}job {job} to {got['dir']}")


def _ssh_config(options: argparse.Namespace) -> None:
    if not login.saved():
        _say("warning: an editor needs a stored login; run fnode login URL")
    config = sessions.ssh_config()
    # ssh reads UTF-8, also on Windows.
    sys.stdout.buffer.write(os.fsencode(json.dumps({"config": config}) + "\n" if options.json else config))


def _ssh_proxy(options: argparse.Namespace) -> int:
    if options.config_home:
        os.environ["XDG_CONFIG_HOME"] = options.config_home
    return sessions.ssh_proxy(_connect(), options.host, options.user, options.key)


def _forward(options: argparse.Namespace) -> None:
    job = sessions.find_started(_connect(), options.job)
    is_here, job_id = sessions.runs_here(job), job["id"]
    for wanted, port in options.ports:
        local = sessions.forward(job_id, wanted, port, is_here, _say)
        as_json = json.dumps({"job": job_id, "port": port, "local_port": local})
        print(as_json if options.json else f"localhost:{local} leads to port {port} of job {job_id}", flush=True)
    _exit_code(_ended(_connect(), job_id), False)
