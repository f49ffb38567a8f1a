"""Trains a classifier of digits, and has the entrypoints of its model package. Run it as `python -m src.main`."""

import foundations

from src import model, preprocessing


def predict(images):
    """Recognizes digits. Each image is a list of 64 pixels from 0 to 16."""
    digits = model.classify(preprocessing.scale(images))
    return {"digits": digits.tolist(), "training_images": int(model.load()["training_images"])}


def evaluate(eval_period):
    """Records the accuracy for a date."""
    foundations.track_production_metrics("accuracy", {eval_period: accuracy()})


def retrain(training_images, regularization=1.0):
    """Trains a new model."""
    model.fit(*preprocessing.training_data(training_images), regularization)
    foundations.log_metric("accuracy", accuracy())


def accuracy():
    images, digits = preprocessing.test_data()
    return float((model.classify(images) == digits).mean())


if __name__ == "__main__":
    retrain(**foundations.load_parameters())
    print(f"accuracy: {accuracy():.3f}")
