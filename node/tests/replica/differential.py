"""The differential test: a served model must answer as its own library does.

A `Kind` has a saved model, generated records, and the library's answer for each record. The records are sent in every
form of every protocol: alone, in batches, and with shuffled keys. Requests go to a real replica. They also go to the
executor of a worker in this process, which can be made to join requests, and which has `/invocations` for every model.
The modules `kinds_*` have the kinds. DIFFERENTIAL_SEED chooses other records.
"""

import base64
import codecs
import csv
import dataclasses
import datetime
import io
import json
import math
import os
import pathlib
import random
import struct
import tempfile
import unittest.mock

os.environ.update(OPENBLAS_NUM_THREADS="1", OMP_NUM_THREADS="1", MLFLOW_DISABLE_TELEMETRY="true", HF_HUB_OFFLINE="1")

import numpy
from node.tests.replica.support import ROOT, Case, Replica

# Outside of a job, the import would track this process as one.
with unittest.mock.patch.dict(os.environ, FNODE_JOB_ID=""):
    from foundations._serving.calls import Executor
    from foundations._serving.repository import Repository

SEED = int(os.environ.get("DIFFERENTIAL_SEED", "1"))
RECORDS = 12
KEYWORDS, INFER, INVOCATIONS, INVOCATIONS_CSV = 0, 1, 5, 6
FORMATS = {".joblib": "pickle", ".json": "xgboost", ".ubj": "xgboost", ".onnx": "onnx", ".pt": "torch", ".pt2": "torch"}
# Texts that look like something else.
TEXTS = ["EU", "NA", "null", "007", "7", "1e5", "true", " a, b ", 'say "x"', "two\nlines", "Zürich"]
CSV = {"Content-Type": "text/csv"}


@dataclasses.dataclass
class Kind:
    path: pathlib.Path
    # Empty if only other tests use the model.
    records: list
    # The library's answer for a list of records: an array, a list, or a dict of them.
    predict: object
    # Without names, only the forms with an order are sent.
    has_names: bool = True
    # The forms that cannot express its values.
    without: tuple = ()


def generate(count, missing=0.0, /, **columns):
    """Records whose values are drawn from lists, or by functions of the generator. The first value is never missing."""
    chance = random.Random(f"{SEED} {count} {list(columns)}")

    def draw(place, source):
        if place and chance.random() < missing:
            return None
        return source(chance) if callable(source) else chance.choice(source)

    return [{name: draw(*each) for name, each in zip(columns, enumerate(columns.values()))} for _ in range(count)]


def number(chance):
    """JSON writes some numbers of a column without a point."""
    return chance.randint(-3, 3) if chance.random() < 0.4 else round(chance.gauss(0, 2), 3)


def time(chance):
    return datetime.datetime(
        2026, 1, chance.randint(1, 28), chance.choice([0, 0, 13]), 0, 0, chance.choice([0, 0, 5000])
    )


def text_of(value):
    return base64.b64encode(value).decode() if isinstance(value, bytes) else value.isoformat()


def dumps(value):
    return json.dumps(value, default=text_of).encode()


def as_csv(names, rows, **dialect):
    def cell(value):
        if isinstance(value, (list, dict)):
            return json.dumps(value)
        return text_of(value) if isinstance(value, (bytes, datetime.datetime)) else value

    file = io.StringIO()
    csv.writer(file, **dialect).writerows([names, *([cell(value) for value in row] for row in rows)])
    return file.getvalue()


def as_cells(body):
    """What the replica gives its worker for a CSV of `requests`. Only that with tabs has a byte order mark."""
    delimiter = "\t" if body.startswith(codecs.BOM_UTF8) else ","
    rows = list(csv.reader(io.StringIO(body.decode("utf-8-sig"), newline=""), delimiter=delimiter))
    return "".join(f"{text}\0" for row in [[len(rows[0]), len(rows)], *rows] for text in row).encode()


def as_tensor(name, values, is_binary):
    """The description of an input, and its bytes. None if the protocol has no such tensor."""
    array = numpy.array(values, object)
    flat = array.reshape(-1).tolist()
    types = set(map(type, flat)) - {type(None)}
    head = {"name": name, "shape": list(array.shape)}
    if types and types <= {int, float, bool}:
        datatype, code = {int: ("INT64", "q"), bool: ("BOOL", "?")}.get(type(flat[0]), ("FP64", "d"))
        if None in flat or len(types) > 1:
            datatype, code, flat = "FP64", "d", [math.nan if each is None else float(each) for each in flat]
        data = struct.pack(f"<{len(flat)}{code}", *flat)
    elif types & {dict, list} or (is_binary and None in flat):
        return None
    else:
        datatype = "BYTES"
        if bytes in types and not is_binary:
            head["parameters"] = {"content_type": "base64"}
        items = [each if isinstance(each, bytes) else str(each).encode() for each in flat]
        data = b"".join(struct.pack("<I", len(item)) + item for item in items)
    if is_binary:
        return {**head, "datatype": datatype, "parameters": {"binary_data_size": len(data)}}, data
    return {**head, "datatype": datatype, "data": flat}, b""


def requests(kind, records, chance):
    """For each form: its name, the operation, the body, and the length of its JSON if tensors follow."""
    order = list(records[0])
    names = chance.sample(order, len(order)) if kind.has_names else order
    rows = [[record[name] for name in names] for record in records]
    columns = {name: [record[name] for record in records] for name in names}
    shuffled = [dict(chance.sample(list(record.items()), len(record))) for record in records]
    bodies = {"split": {"dataframe_split": {"columns": names, "data": rows}}}
    if kind.has_names:
        bodies.update(records={"dataframe_records": shuffled}, instances={"instances": shuffled})
        bodies.update(columns={"inputs": columns})
        if len(records) == 1:
            yield "record", KEYWORDS, dumps(shuffled[0]), None
    plain = [[record[name] for name in order] for record in records]
    bodies["rows"] = {"inputs": plain if len(order) > 1 else columns[order[0]]}
    for form, body in bodies.items():
        yield form, KEYWORDS, dumps(body), None
        yield form, INVOCATIONS, dumps(body), None
    yield "csv", INVOCATIONS_CSV, as_csv(names, rows).encode(), None
    yield "csv", INVOCATIONS_CSV, as_csv(names, rows, delimiter="\t", quoting=csv.QUOTE_ALL).encode("utf-8-sig"), None
    for is_binary in (False, True):
        tensors = [as_tensor(name, values, is_binary) for name, values in columns.items()]
        for parameters in ({}, {"content_type": "pd"}) if all(tensors) else ():
            head = dumps({"inputs": [each for each, _ in tensors], "parameters": parameters})
            yield "tensors", INFER, head + b"".join(data for _, data in tensors), len(head) if is_binary else None


def flat(value):
    """The elements of an answer, in an order that all protocols share."""
    if isinstance(value, dict):
        return [item for part in value.values() for item in flat(part)]
    value = value.tolist() if hasattr(value, "tolist") else value
    if isinstance(value, (list, tuple)):
        return [item for part in value for item in flat(part)]
    return [None if value != value else value]


def by_row(answer, count):
    """The elements for each record."""
    parts = list(answer.values()) if isinstance(answer, dict) else [answer]
    assert all(len(part) == count for part in parts), f"not {count} rows: {answer}"
    return [flat([part[row] for part in parts]) for row in range(count)]


def answer_of(operation, body):
    value = json.loads(body)
    if operation != INFER:
        return value if operation == KEYWORDS else value["predictions"]

    def decoded(output):
        is_json = output["datatype"] == "BYTES" and all(str(each).startswith(("{", "[")) for each in output["data"])
        items = [json.loads(each) for each in output["data"]] if is_json else output["data"]
        width = len(items) // output["shape"][0]
        return [items[start : start + width] for start in range(0, len(items), width)]

    return {output["name"]: decoded(output) for output in value["outputs"]}


def is_close(one, other):
    if isinstance(one, (int, float)) and isinstance(other, (int, float)):
        return math.isclose(one, other, rel_tol=1e-4, abs_tol=1e-5)
    return one == other


def served(name, path):
    return {"name": name, "label": "v1", "path": str(path)}


def source(name, path):
    """What the replica tells its workers about a model."""
    found, mlmodel = FORMATS.get(path.suffix, "pretrained"), None
    if (path / "MLmodel").exists():
        found, mlmodel = "mlflow", __import__("yaml").safe_load((path / "MLmodel").read_text())
    return {**served(name, path), "format": found, "mlmodel": mlmodel, "entrypoints": [{"name": "predict"}]}


class Differential(Case):
    """The class method `kinds` of a subclass saves models into a directory, and returns a `Kind` for each name."""

    @classmethod
    def setUpClass(cls):
        cls.directory = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory(prefix="fnode-kinds-")))
        cls.all = cls.kinds(cls.directory)
        models = [served(name, kind.path) for name, kind in cls.all.items()]
        variables = {
            "PYTHONPATH": f"{ROOT / 'node' / 'sdk'}:{os.environ.get('PYTHONPATH', '')}",
            "OMP_NUM_THREADS": "1",
        }
        cls.variables, cls.single_replicas = variables, {}
        cls.replica = Replica(cls.addClassCleanup, kind={"models": models}, variables=variables).ready()
        cls.executor = Executor(
            Repository([source(name, kind.path) for name, kind in cls.all.items()], 0), "demo", False
        )

    def execute(self, name, operation, bodies):
        """Status and body for each triple of a body, the length of its JSON and its rows, as one batch."""
        calls = [(body, length or len(body), rows) for body, length, rows in bodies]
        return [result[:2] for result in self.executor.execute(operation, 0, list(self.all).index(name), 0, calls)]

    def over_http(self, name, operation, body, length):
        if operation in (INVOCATIONS, INVOCATIONS_CSV) and name != next(iter(self.all)):
            body = as_cells(body) if operation == INVOCATIONS_CSV else body
            return self.execute(name, operation, [(body, length, 0)])[0]
        path = {KEYWORDS: f"/{name}", INFER: f"/v2/models/{name}/infer"}.get(operation, "/invocations")
        headers = {"Inference-Header-Content-Length": str(length)} if length else {}
        with self.replica.open(path, body, CSV if operation == INVOCATIONS_CSV else headers) as response:
            return response.status, response.read()

    def ask(self, name, body):
        """Status and answer for JSON, or for the text of a CSV."""
        if isinstance(body, dict):
            status, answer = self.over_http(name, KEYWORDS, dumps(body), None)
            return status, json.loads(answer) if status == 200 else json.loads(answer)["error"]
        data = body if isinstance(body, bytes) else body.encode()
        status, answer = self.replica_of(name).call("/invocations", data, CSV)
        return status, answer["predictions" if status == 200 else "error"]

    def replica_of(self, name):
        """A replica reads the CSV, and gives it to its first model."""
        if name not in self.single_replicas:
            kind = {"models": [served(name, self.all[name].path)]}
            self.single_replicas[name] = Replica(self.addClassCleanup, kind=kind, variables=self.variables).ready()
        return self.single_replicas[name]

    def assert_answer(self, name, body, expected):
        status, answer = self.ask(name, body)
        self.assertEqual(status, 200, (body, answer))
        self.assert_rows([flat(answer)], [flat(expected)], body)

    def assert_refused(self, name, body, text):
        status, answer = self.ask(name, body)
        self.assertEqual(status, 400, (body, answer))
        self.assertIn(text, answer)

    def assert_rows(self, found, expected, context):
        for one, other in zip(found, expected, strict=True):
            is_same = len(one) == len(other) and all(map(is_close, one, other))
            self.assertTrue(is_same, f"seed {SEED}: {one[:20]} instead of {other[:20]} for {context}")

    def compare_all_kinds(self):
        for name, kind in self.all.items():
            if kind.records:
                with self.subTest(name):
                    self.compare(name, kind)

    def compare(self, name, kind):
        chance, count = random.Random(SEED), len(kind.records)
        expected = [by_row(kind.predict([record]), 1)[0] for record in kind.records]
        self.assertGreater(len(set(map(repr, expected))), 1, "the model ignores its input")
        alone = [[place] for place in range(count)]
        batches = [chance.sample(range(count), size) for size in (2, 3, count)] * ("batches" not in kind.without)
        waiting = {}

        def check(places, operation, body, result):
            self.assertEqual(result[0], 200, (SEED, body, result[1]))
            rows = by_row(answer_of(operation, result[1]), len(places))
            self.assert_rows(rows, [expected[place] for place in places], body)

        for places in alone + batches:
            for form, operation, body, length in requests(kind, [kind.records[place] for place in places], chance):
                if form not in kind.without:
                    check(places, operation, body, self.over_http(name, operation, body, length))
                    waiting.setdefault(operation, []).append((places, body, length))
        for operation in (KEYWORDS, INFER):
            calls = waiting.get(operation, [])
            results = self.execute(name, operation, [(body, length, len(places)) for places, body, length in calls])
            for (places, body, _), result in zip(calls, results, strict=True):
                check(places, operation, body, result)
