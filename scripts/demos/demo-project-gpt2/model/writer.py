"""Serves the model that train.py saves into this directory."""

import os

from transformers import pipeline

GENERATE = pipeline("text-generation", model=os.path.dirname(os.path.abspath(__file__)))


def predict(prompt: str) -> dict[str, str]:
    text = GENERATE(prompt, max_new_tokens=8, do_sample=False)[0]["generated_text"]
    return {"text": text.split(".")[0] + "."}
