"""The stages of pipeline.py. They compute nothing of interest."""

import time


def recordings():
    time.sleep(0.2)
    return list(range(5000))


def features(clips):
    time.sleep(0.4)
    return [clip / 2 for clip in clips]


def noise_bank(clips):
    return clips[::7]


def fit(inputs, noise, rate):
    time.sleep(0.2)
    return rate * len(inputs) / len(noise)


def evaluate(model):
    print("score", round(model, 3))
    return model
