"""Finds the base model of a PEFT adapter. Transformers loads both from one directory of links, without merging them."""

from __future__ import annotations

import importlib.util
import json
import os
import tempfile
from pathlib import Path

from . import LoadError
from .model import missing_package

CONFIG = "adapter_config.json"
_TOKENIZER = ("tokenizer", "vocab", "merges", "special_tokens", "added_tokens", "chat_template")
_HUB_FILES = ["*.json", "*.jinja", "*.txt", "*.model", "model*.safetensors"]


def read_json(path: Path) -> dict:
    """A missing file is empty."""
    try:
        return dict(json.loads(path.read_bytes())) if path.exists() else {}
    except (ValueError, TypeError):
        raise LoadError(f"{path.name} of the model is no JSON object; save the model again") from None


def join_with_base(source: dict, others: list) -> None:
    """Turns the source into that of a whole model. `others` are the paths of the service's whole models."""
    for package in ("transformers", "torch", "peft"):
        if not importlib.util.find_spec(package):
            raise missing_package(source, package)
    adapter = Path(source["path"])
    config = read_json(adapter / CONFIG)
    if config.get("task_type") not in (None, "CAUSAL_LM", "SEQ_2_SEQ_LM", "FEATURE_EXTRACTION"):
        remedy = "save the result of merge_and_unload(), which has the labels of its head"
        raise LoadError(f"model {source['name']} is an adapter for {config['task_type']}; {remedy}")
    base = _find_base(source["name"], config, others).absolute()
    print(f"The base of the adapter {source['name']} is {base}.")
    has_tokenizer = (adapter / "tokenizer_config.json").exists()
    inherited = [file for file in base.iterdir() if not (has_tokenizer and file.name.startswith(_TOKENIZER))]
    joined = Path(tempfile.mkdtemp(prefix="adapter-"))
    for name, file in {file.name: file for file in (*inherited, *adapter.iterdir()) if file.name != CONFIG}.items():
        (joined / name).symlink_to(file)
    (joined / CONFIG).write_text(json.dumps(dict(config, base_model_name_or_path=str(base))))
    source.update(format="pretrained", path=str(joined), adapter=str(adapter), base=str(base))


def _find_base(model: str, config: dict, others: list) -> Path:
    name = config.get("base_model_name_or_path") or ""
    # The training may have used the absolute path of its input.
    as_input = "models/" + ("/" + name).rpartition("/models/")[2] if "/models/" in "/" + name else ""
    for path in (as_input, *(others if len(others) == 1 else ()), name):
        if path and os.path.isfile(os.path.join(path, "config.json")):
            return Path(path)
    hub = importlib.import_module("huggingface_hub")
    try:
        if as_input:
            raise FileNotFoundError
        base = Path(hub.snapshot_download(name, revision=config.get("revision"), allow_patterns=_HUB_FILES))
        if not any(base.glob("model*.safetensors")):
            hub.snapshot_download(name, revision=base.name, allow_patterns="pytorch_model*.bin")
        return base
    except Exception as error:
        remedy = f"register the base, and name both: --model {model} --model BASE"
        raise LoadError(f"cannot get {name!r}, the base of the adapter ({type(error).__name__}); {remedy}") from None
