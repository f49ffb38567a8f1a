"""Pretends to be one trial of a sweep, for the screenshots of the page. All numbers are invented."""

import math
import random

import foundations

params = foundations.load_parameters()
random.seed(str(params))
best = 0.92 - 0.03 * (math.log10(params["lr"]) + 3.4) ** 2 - 0.3 * (params["mixup"] - 0.4) ** 2
best -= 0.012 * abs(params["layers"] - 8) / 2 + (0.015 + abs(params["momentum"] - 0.9) / 10 if "momentum" in params else 0)
speed = random.uniform(0.22, 0.34)

for epoch in range(1, 28):
    if not foundations.report(epoch, best - 0.16 * math.exp(-speed * epoch) + random.gauss(0, 0.002)):
        break
