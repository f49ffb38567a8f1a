"""The handwritten digits that come with scikit-learn. An image has 64 pixels from 0 to 16."""

import numpy

TEST_IMAGES = 400


def scale(images):
    return numpy.asarray(images, dtype=float).reshape(-1, 64) / 16


def training_data(count):
    images, digits = _load()
    return images[:-TEST_IMAGES][:count], digits[:-TEST_IMAGES][:count]


def test_data():
    images, digits = _load()
    return images[-TEST_IMAGES:], digits[-TEST_IMAGES:]


def _load():
    # Replicas that only predict start faster without this import.
    from sklearn.datasets import load_digits

    images, digits = load_digits(return_X_y=True)
    return scale(images), digits
