"""Asks a node for everything that it stores, and compares the answers with those of a release.

A question is a path of the HTTP API, or a command that starts with `fnode`. A path may end with the caller's project,
as in `/datasets/flowers@v1#project=vision`.
"""

import hashlib
import json
from urllib.parse import quote

from node.tests.releases.nodes import API, FIFTH, FIRST, FOURTH, SECOND, SIXTH, THIRD, lab

ALL_JOBS = "/jobs?all=true&parts=true&record=1"
MLFLOW = "/api/2.0/mlflow"
MISSING = object()


def ask(nodes, node, question):
    question = in_context(question)
    if question.startswith("fnode "):
        try:
            return nodes.json(node, *question.split()[1:])
        except lab.Failed as error:
            return {"refused": str(error)}
    status, body = nodes.request(node, question if question.startswith("/api/") else API + question)
    try:
        content = json.loads(body)
    except ValueError:
        content = body.decode() if len(body) < 1000 and body.isascii() else hashlib.sha256(body).hexdigest()
    return content if status == 200 else {"status": status, "refused": content}


def in_context(question):
    """Adds what the releases up to 0.6.0 did not need: the user of private files, and the project of a name."""
    if "#" in question or question.startswith("fnode "):
        return question
    if question.startswith(("/blobs/", "/workspaces/")) or "/bundle" in question:
        return f"{question}#user=owner"
    return f"{question}#project=project" if question.startswith("/models/classifier") else question


def is_refusal(answer):
    return isinstance(answer, dict) and "refused" in answer


def record(nodes, release):
    recorded = {}

    def get(question):
        answer = recorded[question] = ask(nodes, "a", question)
        assert not is_refusal(answer), f"{question}: {answer}"
        return answer

    read_jobs(get, release)
    read_projects_and_cache(get, release)
    if release != FIRST:
        read_documents(get)
        read_mlflow(get)
    if release not in (FIRST, SECOND):
        get("/pools")
        get("/pools/spare")
        read_files(get)
    if release not in (FIRST, SECOND, THIRD, FOURTH):
        get("/pipelines/declared")
    if release not in (FIRST, SECOND, THIRD, FOURTH, FIFTH):
        get("/queue-policy")
    if release not in (FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH):
        read_names_of_projects(get)
    return recorded


def read_jobs(get, release):
    jobs = list(get(ALL_JOBS)["jobs"])
    for job in jobs:
        path = f"/jobs/{quote(job['id'], safe='')}"
        details = get(path)
        if job.get("array"):
            jobs += get(f"{path}/members?record=1")["jobs"]
            continue
        for attempt in details["attempts"]:
            get(f"{path}/log?attempt={attempt['id']}")
        get(f"{path}/series")
        for key in details.get("metrics", {}):
            get(f"{path}/series/{quote(key, safe='')}")
        for artifact in details.get("artifacts", []):
            get(f"{path}/artifacts/{quote(artifact['filename'], safe='')}")
        for kind in ("outputs", "bundle"):
            if details.get(kind):
                read_blobs(get, get(f"{path}/{kind}"))
        if release != FIRST:
            get(f"{path}/lineage")
        if job.get("name") == "train":
            get(f"{path}/diff")
            get(f"fnode job show {job['id']}")


def read_files(get):
    """Reads the files of jobs and of the registered model by their names."""
    for job in get(ALL_JOBS)["jobs"]:
        if job.get("name") in ("epochs", "unfinished", "ranks", "reused", "follower", "here", "declared.fit-small"):
            path = f"/jobs/{quote(job['id'], safe='')}"
            get(f"{path}/log")
            for file in get(f"{path}/files")["files"]:
                get(f"{path}/files/{quote(file['path'], safe='')}")
    folder = get(f"{MLFLOW}/model-versions/get-download-uri?name=iris&version=1")["artifact_uri"].partition(":")[2]
    get(f"{MLFLOW}-artifacts/artifacts/{folder.strip('/')}/MLmodel")


def read_blobs(get, listing):
    for file in listing["files"]:
        if content := file.get("content") or file.get("hash"):
            get(f"/blobs/{content}")


def read_projects_and_cache(get, release):
    for project in get("/projects")["projects"]:
        get(f"/projects/{project['name']}")
        get(f"/projects/{project['name']}/notes")
        get(f"/api/v2beta/projects/{project['name']}/job_listing")
    get("/secrets")
    get("fnode node show a")
    get("fnode cache stats")
    get("fnode cache list")
    entries = "values" if release == FIRST else "entries"
    for entry in get(f"/cache/{entries}")[entries]:
        get(f"/cache/{entries}/{entry['key']}")
        get(f"/cache/{entries}/{entry['key']}/why")
        # Small entries are in the log, and have no blob.
        if entry["bytes"] > 10_000:
            get(f"/blobs/{entry['content']}")


def read_documents(get):
    get("/audit?limit=1000")
    lists = "datasets journals models pipelines schedules services sweeps tokens users views webhooks workspaces"
    items = """
        journals/studies pipelines/first pipelines/second projects/other/members schedules/report services/scorer
        sweeps/first sweeps/first/trials sweeps/second/trials users/reader workspaces/notes
    """
    for path in (lists + items).split():
        get(f"/{path}")
    read_blobs(get, get("/workspaces/notes/files"))
    for version in ("datasets/numbers@v1", "datasets/numbers@clean", "models/classifier@champion"):
        get(f"/{version}")
        read_blobs(get, get(f"/{version}/files"))


def read_names_of_projects(get):
    for path in ("journals/default", "journals/vision%2Ftuning", "pools/rented"):
        get(f"/{path}")
    for version in ("datasets/flowers@v1", "models/petals@champion"):
        get(f"/{version}#project=vision")
        read_blobs(get, get(f"/{version}/files#project=vision"))


def read_mlflow(get):
    get(f"{MLFLOW}/experiments/get-by-name?experiment_name=iris")
    get(f"{MLFLOW}/registered-models/get?name=iris")
    run = get(f"{MLFLOW}/registered-models/alias?name=iris&alias=champion")["model_version"]["run_id"]
    get(f"{MLFLOW}/runs/get?run_id={run}")
    get(f"{MLFLOW}/metrics/get-history?run_id={run}&metric_key=score")
    get(f"{MLFLOW}/artifacts/list?run_id={run}&path=model")


def differences(old, new, ignored, place):
    """Yields what the new answer lacks or has changed. It may have more fields, and more items in a list.

    `ignored` is a regular expression for places such as `/jobs .jobs[3].state`.
    """
    if ignored.search(place):
        return
    if isinstance(old, dict) and isinstance(new, dict):
        for name, value in old.items():
            yield from differences(value, new.get(name, MISSING), ignored, f"{place}.{name}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, item in enumerate(old):
            yield from differences(item, new[index], ignored, f"{place}[{index}]")
    elif isinstance(old, list) and isinstance(new, list):
        for index, item in enumerate(old):
            if all(any(differences(item, other, ignored, f"{place}[{index}]")) for other in new):
                yield f"{place}[{index}] is missing: {item!r:.200}"
    elif old != new:
        yield f"{place} is missing" if new is MISSING else f"{place} was {old!r:.200}, and is {new!r:.200}"
