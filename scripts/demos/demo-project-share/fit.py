"""Trains a network, and writes its answers for the test set."""

import json
import random
from pathlib import Path

from network import Network

sets, rng = json.loads(Path("inputs/prepare/sets.json").read_text()), random.Random(1)
network = Network(rng, 4, len(sets["names"]))
for _ in range(1000):
    rng.shuffle(sets["train"])
    for row, label in sets["train"]:
        network.learn(row, label, 0.01)
answers = [(sets["names"][label], max(zip(network.forward(row)[1], sets["names"]))[1]) for row, label in sets["test"]]
Path("answers.json").write_text(json.dumps(answers))
