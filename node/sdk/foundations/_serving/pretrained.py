"""A directory that `save_pretrained` of Transformers has written. Texts and images go through the pipeline of its task,
one at a time, because padding would change the results. Tensors go to the model itself."""

from __future__ import annotations

import os

import torch
import transformers

from . import LoadError, RequestError
from .engines import TOKENIZER_FILES
from .inputs import Inputs, listed
from .tasks import IMAGE_TASKS, TaskModel, task_of
from .torch_models import Torch

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class Pretrained(TaskModel, Torch):
    _pipeline: Any = None
    _tokenizer: Any = None
    _encoder: Any = None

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
        task = task_of(architecture)
        if module.main_input_name == "pixel_values" and "preprocessor_config.json" in files:
            task = "image-feature-extraction" if task == "feature-extraction" else task
            if task in IMAGE_TASKS:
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
            elif task and task not in IMAGE_TASKS:
                self.task, self._pipeline = (
                    task,
                    transformers.pipeline(task, module, tokenizer=self._tokenizer, device=self.device),
                )
            else:
                self.task, self._pipeline = "tokens", self._forward_text
        self.describe_task()
        if self.task:
            mask = " " + self._tokenizer.mask_token if self.task == "fill-mask" else ""
            self.examples = {} if self.task in IMAGE_TASKS else {"input-0": "An example" + mask}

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

    def bind_tensors(self, inputs: Inputs) -> dict:
        return Torch.bind(self, inputs)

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
