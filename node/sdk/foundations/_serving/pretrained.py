"""A directory that `save_pretrained` of Transformers has written. Texts and images go through the pipeline of its task,
one at a time, because padding would change the results. Tensors go to the model itself."""

from __future__ import annotations

import io
import os

import torch
import transformers

from . import LoadError, RequestError, require
from .columns import REFUSED, Column
from .engines import TOKENIZER_FILES
from .fitted import read_texts
from .inputs import listed, rows_of
from .model import describe_tensor
from .torch_models import Torch

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .inputs import Inputs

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
_IMAGE_TASKS = ("image-classification", "object-detection", "image-feature-extraction")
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
_PROTOCOL_OPTIONS: tuple = ("content_type", "binary_data_output", "headers", "stream", "priority", "timeout")
# Clients of Hugging Face and OpenAI send these. They change no result.
_PROTOCOL_OPTIONS += ("options", "id", "model", "user")
# The names of Triton, vLLM and OpenAI.
_ALIASES = {"max_tokens": "max_new_tokens", "max_completion_tokens": "max_new_tokens"}
_SAMPLING = {"temperature", "top_k", "top_p"}
_TEXT, _IMAGE = Column("text", REFUSED), Column("bytes", REFUSED)
_PAIRS = (("text", "text_pair"), ("question", "context"))


class Pretrained(Torch):
    platform = "transformers"
    task = ""
    _pipeline: Any = None
    _tokenizer: Any = None
    _encoder: Any = None
    checks_options = True

    def read(self, source: dict) -> Any:
        path = self._path = source["path"]
        config = transformers.PretrainedConfig.get_config_dict(path, local_files_only=True)[0]
        name = (config.get("architectures") or [""])[0]
        if not hasattr(transformers, name):
            text = (
                "model {} has an architecture ({}) that Transformers {} lacks; add a manifest with code that loads it"
            )
            raise LoadError(text.format(source["name"], name or "without a name", transformers.__version__))
        module, loading = getattr(transformers, name).from_pretrained(
            path, local_files_only=True, output_loading_info=True
        )
        if loading["missing_keys"]:
            text = "model {} lacks the weights {}, which would be random; save the whole model with save_pretrained"
            raise LoadError(text.format(source["name"], listed(sorted(loading["missing_keys"])[:3])))
        self.module = module.to(self.device).eval()
        self.read_signature(module)
        self._takes_any = self._takes_more = False
        for key, parameter in self.parameters.items():
            parameter.dtype = torch.int64 if key.endswith(("_ids", "attention_mask")) else None
        self._prepare_task(path, name)
        return self.module

    def _prepare_task(self, path: str, architecture: str) -> None:
        files, module = os.listdir(path), self.module
        task = next((task for end, task in _TASKS.items() if architecture.endswith(end)), "")
        if module.main_input_name == "pixel_values" and "preprocessor_config.json" in files:
            task = "image-feature-extraction" if task == "feature-extraction" else task
            if task in _IMAGE_TASKS:
                __import__("PIL")
                self.task, self._pipeline = (
                    task,
                    transformers.pipeline(task, module, image_processor=path, device=self.device),
                )
        elif module.main_input_name == "input_ids" and any(name in files for name in TOKENIZER_FILES):
            self._tokenizer = transformers.AutoTokenizer.from_pretrained(
                path, local_files_only=True, trust_remote_code=False
            )
            if "modules.json" in files and task == "feature-extraction":
                encoder = self._load_encoder()
                self.task, self._pipeline, self.module = "sentence-embedding", encoder.encode, encoder[0].auto_model
            elif module.config.is_encoder_decoder and module.can_generate():
                self.task, self._pipeline = "text2text", self._generate
            elif task and task not in _IMAGE_TASKS:
                self.task, self._pipeline = (
                    task,
                    transformers.pipeline(task, module, tokenizer=self._tokenizer, device=self.device),
                )
            else:
                self.task, self._pipeline = "tokens", self._forward_text
        self.params = _OPTIONS.get(self.task, "").split()
        self.params += list(_ALIASES) if "max_new_tokens" in self.params else []
        if self.task:
            self.inputs = [describe_tensor("input-0", "object", [-1])]
            mask = " " + self._tokenizer.mask_token if self.task == "fill-mask" else ""
            self.examples = {} if self.task in _IMAGE_TASKS else {"input-0": "An example" + mask}

    def _load_encoder(self) -> Any:
        if self._encoder is None:
            self._encoder = __import__("sentence_transformers").SentenceTransformer(self._path, device=self.device)
        return self._encoder

    def _embed(self, texts: list, dimensions: Any = None, prompt_name: Any = None) -> dict:
        encoder = self._load_encoder()
        vectors = encoder.encode(texts, prompt_name=prompt_name, show_progress_bar=False)
        if dimensions is not None:
            if type(dimensions) is not int or not 1 <= dimensions <= vectors.shape[1]:
                raise RequestError("dimensions must be a number from 1 to {}".format(vectors.shape[1]))
            vectors = vectors[:, :dimensions]
            if type(encoder[-1]).__name__ == "Normalize":
                vectors = torch.nn.functional.normalize(torch.tensor(vectors)).numpy()
        tokens = encoder.tokenizer(texts, truncation=True, max_length=encoder.max_seq_length)["input_ids"]
        return {"vectors": vectors, "tokens": sum(map(len, tokens))}

    def _generate(self, text: str, **options: Any) -> list:
        tokens = self._tokenizer(text, return_tensors="pt", return_token_type_ids=False).to(self.device)
        texts = self._tokenizer.batch_decode(self.module.generate(**tokens, **options), skip_special_tokens=True)
        return [{"generated_text": each} for each in texts]

    def _forward_text(self, text: Any) -> dict:
        tokens = self._tokenizer(**(text if isinstance(text, dict) else {"text": text}), return_tensors="np")
        return {name: value[0] for name, value in super().predict(dict(tokens), {}).items()}

    def known_parameters(self, options: dict, outputs: list) -> dict:
        options = {_ALIASES.get(name, name): value for name, value in options.items()}
        known = _OPTIONS.get(self.task, "").split()
        unknown = [name for name in options if name not in known and name not in _PROTOCOL_OPTIONS]
        if unknown:
            raise RequestError("the model has no option {}; it has: {}".format(unknown[0], ", ".join(known) or "none"))
        if "do_sample" in known and options.get("temperature") == 0:
            options = {name: value for name, value in options.items() if name not in _SAMPLING}
            options["do_sample"] = False
        elif "do_sample" in known and any(options.get(name) is not None for name in _SAMPLING):
            # A model that is greedy by default would ignore them.
            options.setdefault("do_sample", True)
        return {name: value for name, value in options.items() if name in known}

    def bind(self, inputs: Inputs) -> dict:
        """The key ``record`` has a single text or image, and ``records`` a list."""
        value = first = next(iter(inputs.named.values()))
        while len(getattr(first, "shape", ())) or isinstance(first, list):
            first = first[0]
        is_number = isinstance(first, (int, float)) or getattr(getattr(first, "dtype", None), "kind", "O") in "biuf"
        if (is_number and not (self.task and inputs.is_table)) or any(name in self.parameters for name in inputs.named):
            return super().bind(inputs)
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
        if self.task in _IMAGE_TASKS:
            # The pipeline would take a text for a path or an address, and open it.
            return [_image(data) for data in inputs.matrix(_IMAGE).flat]
        for pair in _PAIRS if self.task in ("text-classification", "tokens") else ():
            if inputs.named.keys() == set(pair):
                columns = inputs.vectors(dict.fromkeys(pair, _TEXT)).values()
                return [{"text": text, "text_pair": other} for text, other in zip(*columns)]
        return [each.decode() if isinstance(each, bytes) else each for each in read_texts(inputs)]

    def is_input_error(self, error: Exception) -> bool:
        return super().is_input_error(error) or type(error).__name__ in ("PipelineException", "TemplateError")

    def predict(self, arguments: dict, parameters: dict) -> Any:
        if "embed" in arguments:
            return self._embed(arguments["embed"], **parameters)
        if "record" in arguments:
            return self._pipeline(arguments["record"], **parameters)
        if "records" not in arguments:
            if parameters:
                raise RequestError("{} applies only to texts and images, and not to tensors".format(listed(parameters)))
            return super().predict(arguments, {})
        if self.task == "text-classification":
            # For a single text, this pipeline puts its answer into a list.
            return [self._pipeline([record], **parameters)[0] for record in arguments["records"]]
        return [self._pipeline(record, **parameters) for record in arguments["records"]]

    def encode(self, value: Any, protocol: str) -> Any:
        is_text = protocol == "generate" and self.task in ("text-generation", "text2text") and isinstance(value, list)
        return value[0]["generated_text"] if is_text and len(value) == 1 and isinstance(value[0], dict) else value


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
