"""Pretends to train a model, and logs its results."""

import sys

import foundations

quality = float(sys.argv[1])
foundations.log_param("lr", 0.0003)
foundations.log_param("mixup", 0.4)
foundations.log_metric("val_map", quality)
foundations.log_metric("val_loss", round(1.1 - quality, 3))
with open("weights.txt", "w") as file:
    file.write(f"{quality}\n" * 50_000)
