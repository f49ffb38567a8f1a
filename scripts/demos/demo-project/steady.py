"""Trains the network of train.py until the file in its argument exists. Prints its progress every two seconds."""

import os
import random
import sys
import time

# mypy finds the train.py of another demo.
from train import Network, load, standardize  # type: ignore[attr-defined]


def main() -> None:
    rows, labels, names = load("iris.csv")
    rng = random.Random(1)
    flowers = list(zip(standardize(rows, [])[0], labels))
    network = Network(rng, len(rows[0]), len(names))
    began, epoch, reported = time.monotonic(), 0, 0
    while not os.path.exists(sys.argv[1]):
        rng.shuffle(flowers)
        loss = sum(network.learn(row, label, 0.001) for row, label in flowers) / len(flowers)
        epoch += 1
        if (seconds := int(time.monotonic() - began)) >= reported + 2:
            print(f"{seconds:3} s  process {os.getpid()}  epoch {epoch:5}  loss {loss:.4f}", flush=True)
            reported = seconds


if __name__ == "__main__":
    main()
