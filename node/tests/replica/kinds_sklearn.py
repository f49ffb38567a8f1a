"""The differential test for scikit-learn, and the CSV and the pickles that people really have."""

import sys

# It limits the threads of the packages.
from node.tests.replica.differential import CSV, RECORDS, TEXTS, Differential, Kind, generate, number, served, time  # isort: skip

import joblib
import numpy
import pandas
from sklearn.compose import make_column_transformer
from sklearn.ensemble import HistGradientBoostingRegressor, VotingRegressor
from sklearn.feature_extraction import DictVectorizer
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LinearRegression, LogisticRegression, Ridge
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, OneHotEncoder
from node.tests.replica.support import package, write

COLUMNS = {"size": number, "region": TEXTS, "rooms": [1, 2, 30], "vip": [True, False], "weight": number}
SENTENCES = ["good film", "bad, bad film", "NA", "2024", "a good\nbook", "true"]
OWN_MODULE = """
def hours(table):
    return table.assign(when=table["when"].dt.hour + table["when"].dt.day).fillna(-1)

class Difference:
    def __init__(self, *names):
        self.names = list(names)

    def predict(self, table):
        values = (table[self.names] if self.names else table).to_numpy()
        return values[:, 0] - values[:, 1]

def centred(table):
    return table - table.mean()
"""


def table(records, **dtypes):
    """The frame that a user would give to the library."""
    found = pandas.DataFrame(
        [{name: numpy.nan if each is None else each for name, each in row.items()} for row in records]
    )
    return found.astype(dtypes)


def targets(count):
    return numpy.random.default_rng(0).normal(size=count) * 10


def encoder():
    return OneHotEncoder(handle_unknown="ignore", sparse_output=False)


def mixed_pipeline():
    branches = [(encoder(), ["region", "rooms", "vip"]), (SimpleImputer(), ["size", "weight"])]
    return make_pipeline(make_column_transformer(*branches), Ridge())


def mixed(records):
    return table(records, region=object, vip=object)


class ScikitLearn(Differential):
    @classmethod
    def kinds(cls, directory):
        write(directory, {"own_steps.py": OWN_MODULE})
        sys.path.insert(0, str(directory))
        import own_steps

        found = {}

        def add(name, model, prepare, columns, missing=0.25, labels=None, **options):
            training = generate(150, missing, **columns)
            model.fit(prepare(training), targets(150) if labels is None else labels)
            joblib.dump(model, directory / f"{name}.joblib")
            records = generate(RECORDS, missing, **columns)
            found[name] = Kind(
                directory / f"{name}.joblib", records, lambda rows: model.predict(prepare(rows)), **options
            )

        def array(records, dtype=float):
            return numpy.array(
                [[numpy.nan if each is None else each for each in row.values()] for row in records], dtype
            )

        def with_none(records):
            return pandas.DataFrame(records, dtype=object).astype({"size": float})

        add("mixed", mixed_pipeline(), mixed, COLUMNS)
        filled = make_pipeline(SimpleImputer(strategy="most_frequent"), encoder())
        steps = make_column_transformer(
            (filled, [1]), (TfidfVectorizer(), "note"), ("drop", ["id"]), remainder="passthrough"
        )
        columns = {"note": SENTENCES, "region": TEXTS, "id": ["a1", "12"], "size": number}
        model = make_pipeline(steps.set_params(sparse_threshold=0), SimpleImputer(), Ridge())
        add("imputed", model, lambda rows: table(rows, region=object), columns)
        steps = make_column_transformer((encoder(), ["region"]), remainder="passthrough")
        add("none", make_pipeline(steps, Ridge()), with_none, {"size": number, "region": TEXTS})
        add("voting", VotingRegressor([("a", mixed_pipeline()), ("b", mixed_pipeline())]), mixed, COLUMNS)
        model = HistGradientBoostingRegressor(max_iter=5, min_samples_leaf=2, categorical_features=["region"])
        add("boosting", model, lambda rows: table(rows, region=object, vip=float), COLUMNS)
        numbers = {"a": number, "b": number, "c": [True, False]}
        add("unnamed", make_pipeline(SimpleImputer(), Ridge()), array, numbers, has_names=False)
        model = make_pipeline(make_column_transformer((encoder(), [1]), remainder="passthrough"), Ridge())
        add("objects", model, lambda rows: array(rows, object), {"a": number, "b": TEXTS}, has_names=False)
        model, labels = make_pipeline(TfidfVectorizer(), LogisticRegression(C=1e4)), generate(150, 0, text=SENTENCES)
        add(
            "texts",
            model,
            lambda rows: [row["text"] for row in rows],
            {"text": SENTENCES},
            0,
            [row["text"] for row in labels],
        )
        model = make_pipeline(DictVectorizer(), Ridge())
        add("dicts", model, list, {"size": number, "city": ["Oslo", "NA"]}, 0, without=("rows",))
        model = make_pipeline(FunctionTransformer(own_steps.hours), Ridge())
        add("times", model, lambda rows: table(rows, when="datetime64[ns]"), {"size": number, "when": time})
        model = make_pipeline(FunctionTransformer(own_steps.centred), Ridge())
        add("mixing", model, table, {"a": number, "b": number}, 0)
        # Its answer depends on the other rows, so it has a test of its own.
        cls.mixing, found["mixing"].records = model, []
        rows = pandas.DataFrame({"size": [1, 2, 1, 2], "region": ["EU", "EU", "NA", "NA"]})
        steps = make_column_transformer((encoder(), ["region"]), (SimpleImputer(), ["size"]))
        regions = make_pipeline(steps, LinearRegression()).fit(rows, [1, 2, 101, 102])
        plain = LinearRegression().fit([[0, 0], [1, 0], [0, 1]], [0, 1, 1])
        own = {"by_name": own_steps.Difference("a", "b"), "by_place": own_steps.Difference()}
        for name, model in {"regions": regions, "plain": plain, **own}.items():
            joblib.dump(model, directory / f"{name}.joblib")
            found[name] = Kind(directory / f"{name}.joblib", [], None)
        return found

    def test_every_kind_answers_as_its_library(self):
        self.compare_all_kinds()

    def test_only_requests_for_a_model_that_keeps_rows_apart_are_joined(self):
        bodies = [(b'{"inputs": [[%d, 1]]}' % place, None, 1) for place in range(4)]
        alone = [self.execute("mixing", 0, [body])[0] for body in bodies]
        self.assertEqual(self.execute("mixing", 0, bodies), alone)
        model = self.executor._repository.get(list(self.all).index("plain"))[0].model
        sizes, predict = [], model.predict
        model.predict = lambda rows: sizes.append(len(rows)) or predict(rows)
        self.execute("plain", 0, bodies)
        self.assertEqual(sizes, [4])

    def test_csv_as_people_write_it(self):
        for body in (
            "size,region\n1,EU\n1,NA\n",
            'region,size\r\n"EU",1\r\n"NA",1.0\r\n,\r\n,\r\n\r\n',
            "size;region\n1;EU\n1;NA",
            "sep=;\nsize;region\n1;EU\n1;NA",
            "size\tregion\n1\tEU\n1\tNA".encode("utf-16"),
            "\nsize, region\n1, EU\n1, NA",
            ",size,region,\n0,1,EU,\n1,1,NA,",
            "Orders of March;\n;\nsize;region\n1,0;EU\n;\n1,0;NA\n",
            "Orders\n\nsize,region\n1,EU\n1,NA\n",
        ):
            self.assert_answer("regions", body, [1, 101])
        self.assert_answer("regions", "size,region\nNA,NA\n,EU", [101.5, 1.5])
        for body in ("a,b\n1,2\n3,4", "0,1\n1.0,2.0\n3.0,4.0", ",a,b\n0,1,2\n1,3,4"):
            self.assert_answer("plain", body, [3, 7])
        self.assert_answer("plain", "a;b\n1,5;1,5\n;\n\n-993;1.000", [3, 7])

    def test_csv_that_could_be_misread_is_refused(self):
        for name, body, text in (
            ("plain", "1,2\n3,4\n5,6", "looks like a record"),
            ("plain", "0,1\n3,4", "looks like a record"),
            ("plain", "Sizes,,More\na,b,c\n1,2,3", "has values but no name"),
            ("texts", "a good film\nbad", "looks like a record"),
            ("regions", "1,EU\n1,NA", "the request has '1', 'EU'"),
            ("regions", "Size,region\n1,EU", "needs 'size', but the request has 'Size', 'region'"),
            ("regions", "size,region\n7,1,EU", "line 2 of the CSV has 3 values"),
            ("regions", "size,region\n1", "line 2 of the CSV has 1 values"),
            ("regions", "size,region,size\n1,EU,2", "'size' twice"),
            ("regions", 'size,region\n1,"EU\n1,NA', "wrong quotes"),
            ("regions", "size;region\n1.500;EU", "'1.500' may separate decimals or thousands"),
            ("regions", "size;region\n1,500;EU\n2.5;EU", "'1,500' may separate decimals or thousands"),
            ("regions", 'size,region\n"1,5",EU', "value 1 of size is '1,5'"),
            ("regions", "size,region\n1,Zürich".encode("cp1252"), "line 2 is not UTF-8"),
            ("regions", "size,region\n1,EU ", "differs from a known category only in spaces"),
            ("regions", "size,region\n", "a line for each record"),
            ("mixing", "a,b\n1,1\nNA,1", "has both 'NA' and 1"),
        ):
            self.assert_refused(name, body, text)

    def test_a_function_gets_the_texts_and_numbers_of_a_csv(self):
        replica = self.start(package("def predict(table):\n    return table", "predict")).ready()
        found = replica.call("/invocations", b"region,zip,size\nNA,01234,NA\nEU,12345,2\n,,\n", CSV)[1]["predictions"]
        self.assertEqual(
            found, [{"region": "NA", "zip": "01234", "size": None}, {"region": "EU", "zip": "12345", "size": 2}]
        )
        found = replica.call("/invocations", b"code;size\n1,5;1,5\n007;1.000\n", CSV)[1]["predictions"]
        self.assertEqual(found, [{"code": "1,5", "size": 1.5}, {"code": "007", "size": 1000}])

    def test_json_with_a_byte_order_mark(self):
        body = '{"size": 1, "region": "NA"}'
        for encoding in ("utf-8-sig", "utf-16"):
            self.assertAlmostEqual(self.replica.call("/regions", body.encode(encoding))[1][0], 101)

    def test_a_key_that_is_absent_is_refused_whatever_its_neighbours_have(self):
        self.assert_refused("regions", {"instances": [{"size": 1}]}, "needs 'region'")
        self.assert_refused(
            "regions", {"instances": [{"size": 1}, {"size": 1, "region": "EU"}]}, "record 1 has no region"
        )
        self.assertEqual(self.ask("imputed", {"note": "good", "region": "EU", "size": 1})[0], 200)

    def test_keys_need_a_model_with_names(self):
        self.assert_refused("plain", {"b": 1, "a": 2}, "the order of 'b', 'a' is unknown")
        self.assert_answer("by_name", {"b": 1, "a": 3}, [2])
        self.assert_refused("by_place", {"b": 1, "a": 3}, "depends on the order")
        self.assert_answer("by_place", "a,b\n3,1", [2])
        expected = self.ask("unnamed", {"inputs": [[1, 2, 0]]})[1]
        self.assert_answer("unnamed", {"dataframe_records": [{"2": 0, "0": 1, "1": 2}]}, expected)

    def test_a_pickle_without_its_module_says_where_to_put_it(self):
        sys.modules["__main__"].Step = type("Step", (), {"__module__": "__main__"})
        (self.directory / "bare").mkdir()
        joblib.dump(self.mixing, self.directory / "bare" / "module.joblib")
        joblib.dump(sys.modules["__main__"].Step(), self.directory / "bare" / "script.joblib")
        for name, text in (
            ("module", "put own_steps.py beside the model file"),
            ("script", "needs Step, which its training"),
        ):
            failure = self.start(kind={"models": [served(name, self.directory / "bare" / f"{name}.joblib")]}).failure()
            self.assertIn(text, failure)
            self.assertNotIn("requirements", failure)

    def test_two_models_never_share_different_modules_with_one_name(self):
        write(self.directory / "other", {"own_steps.py": OWN_MODULE.replace("- table", "+ table")})
        joblib.dump(self.mixing, self.directory / "other" / "model.joblib")
        models = [served("one", self.all["mixing"].path), served("two", self.directory / "other")]
        status, body = self.start(kind={"models": models}).ready().call("/two", {"a": 1, "b": 1})
        self.assertEqual(status, 500)
        self.assertIn("different files own_steps.py", body["error"])
