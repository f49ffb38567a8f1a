"""Splits the flowers into a training set and a test set, and scales both."""

import json
from pathlib import Path

from network import load, standardize

rows, labels, names = load("datasets/flowers/iris.csv")
train, test = standardize(rows[::2], rows[1::2])
sets = {"train": list(zip(train, labels[::2])), "test": list(zip(test, labels[1::2])), "names": names}
Path("sets.json").write_text(json.dumps(sets))
