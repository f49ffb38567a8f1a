"""One trial of the sweep in sweep.yaml. It trains the network of train.py, and reports its loss on unseen flowers.

The sweep pauses the trial unless it is among the best. If it is promoted later, it continues from its checkpoint,
possibly on another node.
"""

import argparse
import math
import pickle
import random
from pathlib import Path

import foundations
from train import Network, load, standardize

EPOCHS = 81
TEST_FLOWERS = 45


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rate", type=float, required=True)
    parser.add_argument("--hidden", type=int, required=True)
    parser.add_argument("--decay", type=float, required=True, help="factor by which the rate falls in each epoch")
    args = parser.parse_args()

    rows, labels, names = load(Path(__file__).with_name("iris.csv"))
    order = random.Random(0).sample(range(len(rows)), len(rows))
    test, train = order[:TEST_FLOWERS], order[TEST_FLOWERS:]
    train_rows, test_rows = standardize([rows[i] for i in train], [rows[i] for i in test])

    checkpoint = Path(foundations.checkpoint_dir(), "network.pickle")
    if checkpoint.exists():
        done, network = pickle.loads(checkpoint.read_bytes())
    else:
        done, network = 0, Network(random.Random(0), len(rows[0]), len(names), args.hidden)

    for epoch in range(done + 1, EPOCHS + 1):
        for row, flower in zip(train_rows, train):
            network.learn(row, labels[flower], args.rate * args.decay**epoch)
        chances = [network.forward(row)[1][labels[flower]] for row, flower in zip(test_rows, test)]
        loss = sum(-math.log(max(chance, 1e-12)) for chance in chances) / len(chances)
        # The checkpoint may be copied at any moment, so it is replaced in one step.
        checkpoint.with_suffix(".new").write_bytes(pickle.dumps((epoch, network)))
        checkpoint.with_suffix(".new").replace(checkpoint)
        if not foundations.report(epoch, loss):
            break


if __name__ == "__main__":
    main()
