"""A linear classifier. Scikit-learn trains it, and its weights are a file in `artifacts`."""

import functools
import os

import numpy

PATH = "artifacts/my_model.npz"


def fit(images, digits, regularization):
    from sklearn.linear_model import LogisticRegression

    fitted = LogisticRegression(C=1 / regularization, max_iter=300).fit(images, digits)
    os.makedirs(os.path.dirname(PATH), exist_ok=True)
    numpy.savez(PATH, weights=fitted.coef_, bias=fitted.intercept_, training_images=len(images))
    load.cache_clear()


@functools.lru_cache(maxsize=None)
def load():
    with numpy.load(PATH) as file:
        return dict(file)


def classify(images):
    return (images @ load()["weights"].T + load()["bias"]).argmax(axis=1)
