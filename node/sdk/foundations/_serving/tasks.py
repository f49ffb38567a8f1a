"""The inputs and options of each task of Transformers. `pretrained` adds the model itself.

This module imports no torch, so it can check a request while an engine fills the memory.
"""

from __future__ import annotations

import io
from pathlib import Path
from typing import Any

from . import RequestError, require
from .adapters import read_json
from .columns import REFUSED, Column
from .engines import TOKENIZER_FILES
from .fitted import read_texts
from .inputs import Inputs, listed, rows_of
from .model import Model

# The task for each end of the name of an architecture.
_TASKS = {
    "ForSequenceClassification": "text-classification",
    "ForTokenClassification": "token-classification",
    "ForMaskedLM": "fill-mask",
    "ForCausalLM": "text-generation",
    "LMHeadModel": "text-generation",
    "ForImageClassification": "image-classification",
    "ForObjectDetection": "object-detection",
    "Model": "feature-extraction",
}
IMAGE_TASKS = ("image-classification", "object-detection", "image-feature-extraction")
_GENERATION = "max_new_tokens min_new_tokens max_length do_sample temperature top_k top_p num_beams repetition_penalty"
_GENERATION += " no_repeat_ngram_size num_return_sequences"
# Only these options are passed on. Others would let a client name files or code to load.
_OPTIONS = {
    "text-classification": "top_k function_to_apply truncation max_length",
    "token-classification": "aggregation_strategy ignore_labels stride",
    "fill-mask": "top_k targets",
    "text-generation": _GENERATION + " return_full_text truncation",
    "text2text": _GENERATION,
    "feature-extraction": "truncation",
    "sentence-embedding": "normalize_embeddings prompt_name",
    "image-classification": "top_k function_to_apply",
    "object-detection": "threshold",
    "image-feature-extraction": "pool",
}
# The names of Triton, vLLM and OpenAI.
_ALIASES = {"max_tokens": "max_new_tokens", "max_completion_tokens": "max_new_tokens"}
_SAMPLING = {"temperature", "top_k", "top_p"}
_TEXT, _IMAGE = Column("text", REFUSED), Column("bytes", REFUSED)
_PAIRS = (("text", "text_pair"), ("question", "context"))


def task_of(architecture: str) -> str:
    return next((task for end, task in _TASKS.items() if architecture.endswith(end)), "")


def without_weights(source: dict) -> TaskModel | None:
    """What checks the requests of a language model. None for other models."""
    path = Path(source["path"])
    if source["format"] != "pretrained" or not any((path / name).exists() for name in TOKENIZER_FILES):
        return None
    config, model = read_json(path / "config.json"), TaskModel()
    model.task = task_of((config.get("architectures") or [""])[0]) or "tokens"
    model.parameters = dict.fromkeys(("input_ids", "inputs_embeds"))
    model.describe_task()
    is_known = model.task == "text-generation" or (model.task == "tokens" and "vision_config" in config)
    return model if is_known and not config.get("is_encoder_decoder") else None


class TaskModel(Model):
    platform = "transformers"
    task = ""
    takes_prompts = True
    module: Any
    # Those of `forward`.
    parameters: dict

    def describe_task(self) -> None:
        names = _OPTIONS.get(self.task, "").split()
        self.params = names + (list(_ALIASES) if "max_new_tokens" in names else [])
        if self.task:
            self.inputs = [{"name": "input-0", "datatype": "BYTES", "shape": [-1]}]

    def bind_tensors(self, inputs: Inputs) -> dict:
        """Only the loaded model can check them."""
        return inputs.named

    def option_names(self) -> list:
        return list(self.params)

    def known_parameters(self, options: dict, outputs: list) -> dict:
        options = {_ALIASES.get(name, name): value for name, value in options.items()}
        known = _OPTIONS.get(self.task, "").split()
        for name in _GENERATION.split():
            if name != "do_sample" and isinstance(options.get(name), (str, list, dict)):
                raise RequestError(f"the option {name} must be a number")
        if "do_sample" in known and options.get("temperature") == 0:
            options = {name: value for name, value in options.items() if name not in _SAMPLING}
            options["do_sample"] = False
        elif "do_sample" in known and any(options.get(name) is not None for name in _SAMPLING):
            # A model that is greedy by default would ignore them.
            options.setdefault("do_sample", True)
        return options

    def bind(self, inputs: Inputs) -> dict:
        """The key ``record`` has a single text or image, and ``records`` a list."""
        value = first = next(iter(inputs.named.values()))
        while len(getattr(first, "shape", ())) or isinstance(first, list):
            first = first[0]
        is_number = isinstance(first, (int, float)) or getattr(getattr(first, "dtype", None), "kind", "O") in "biuf"
        if (is_number and not (self.task and inputs.is_table)) or any(name in self.parameters for name in inputs.named):
            return self.bind_tensors(inputs)
        if not self.task:
            text = "the model takes tensors such as {}; for texts or images, save its tokenizer or processor beside it"
            raise RequestError(text.format(self.module.main_input_name))
        if self.task == "text-generation" and (inputs.records or isinstance(first, dict)):
            if not inputs.records and len(inputs.named) > 1:
                raise RequestError("the model takes one chat, and not {}".format(listed(inputs.named)))
            chat = inputs.records or value
            if "role" in rows_of(rows_of(chat)[0])[0]:
                return {"record": _chat(chat)} if isinstance(chat[0], dict) else {"records": list(map(_chat, chat))}
        records = self._records(inputs)
        return {"records": records} if rows_of(value) is value else {"record": records[0]}

    def _records(self, inputs: Inputs) -> list:
        if self.task in IMAGE_TASKS:
            # The pipeline would take a text for a path or an address, and open it.
            return [_image(data) for data in inputs.matrix(_IMAGE).flat]
        for pair in _PAIRS if self.task in ("text-classification", "tokens") else ():
            if inputs.named.keys() == set(pair):
                columns = inputs.vectors(dict.fromkeys(pair, _TEXT)).values()
                return [{"text": text, "text_pair": other} for text, other in zip(*columns)]
        return [each.decode() if isinstance(each, bytes) else each for each in read_texts(inputs)]


def _chat(messages: list) -> list:
    if not all(isinstance(message.get("content"), str) for message in messages):
        raise RequestError('a message must look like {"role": "user", "content": "a text"}')
    return messages


def _image(data: bytes) -> Any:
    require("PIL.Image")
    try:
        image = require("PIL").Image.open(io.BytesIO(data))
        image.load()
    except OSError:
        raise RequestError(
            "an input is no image; send the content of a file such as PNG or JPEG, in JSON as base64"
        ) from None
    return image
