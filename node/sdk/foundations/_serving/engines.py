"""Chooses the engines that can answer OpenAI's protocol for a model. The replica runs the first one that starts.

This module imports no torch, because the worker loads its own copy of the model only for a request to another route.
"""

from __future__ import annotations

import importlib.metadata
import importlib.util
import mmap
import os
import re
import shutil
import sys
from pathlib import Path

from . import LoadError, RequestError, adapters, engine_options, supplies
from .adapters import read_json
from .engine_options import CHAT, COMPLETIONS, EMBEDDINGS, RESPONSES
from .model import Model

_ADDRESS = ["--host", "127.0.0.1", "--port", "$PORT"]
_ABILITIES = {CHAT: "chat", COMPLETIONS: "completions", EMBEDDINGS: "embeddings"}
_LORA_RANKS = (8, 16, 32, 64, 128, 256, 320, 512)
# The memory of an engine's processes, without the weights.
_PROCESS_BYTES = 1280 << 20
# A GPU is taken to hold a second copy of a model up to this size.
_SMALL_BYTES = 1 << 30
_GGUF_HEADER_BYTES = 64 << 20
_ONLY_EMBEDDINGS = f"it computes embeddings and writes no text, so call {EMBEDDINGS} or choose a language model"
TOKENIZER_FILES = ("tokenizer_config.json", "tokenizer.json", "vocab.txt", "vocab.json", "spiece.model")


class Gguf(Model):
    """Only llama.cpp reads this format."""

    def __init__(self, source: dict) -> None:
        raise RequestError("a GGUF file answers only OpenAI's protocol, as at " + CHAT, 404)


def prepare(order: dict) -> dict:
    """Completes the sources and the packages of a worker. Returns the fields of its greeting about engines."""
    sources = order["sources"]
    if any(source["format"] == "gguf" for source in sources[1:]):
        raise LoadError("a GGUF file must be the first model of its service; start a service for each")
    bases = [source["path"] for source in sources if source["format"] == "pretrained"]
    for source in sources:
        if source["format"] == "adapter":
            supplies.add_packages(["peft"], order["may_install"])
            adapters.join_with_base(source, bases)
        if source["format"] == "pretrained" and Path(source["path"], "modules.json").exists():
            supplies.add_packages(["sentence_transformers"], order["may_install"])
    if order["first_load"] != "unless_engine":
        return {}
    if sources[0]["format"] == "gguf":
        return _of_gguf(sources[0]["path"], order)
    if sources[0]["format"] != "pretrained" or any(source["format"] == "package" for source in sources):
        return {}
    return _of_directory(sources[0], order)


def _offer(commands: dict, paths: list, template: str = "", has_images: bool = False) -> dict:
    engines = [
        {
            "name": name,
            "command": command + _ADDRESS,
            "routes": {path: engine_options.rules(name, path, template, has_images) for path in paths},
            "abilities": [_ABILITIES[path] for path in paths if path in _ABILITIES],
            "is_exclusive": False,
        }
        for name, command in commands.items()
    ]
    lack = "computes no embeddings" if template else "has neither embeddings nor a chat template"
    hint = f"it writes text and {lack}, so call {paths[0]} or choose another model"
    return {"engines": engines, "openai_hint": _ONLY_EMBEDDINGS if EMBEDDINGS in paths else hint}


def _text_paths(template: str) -> list:
    return [CHAT, COMPLETIONS, RESPONSES] if template else [COMPLETIONS]


def _gpus() -> int:
    names = ("CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES")
    return max(len(set(os.environ.get(name, "").split(",")) - {"", "-1"}) for name in names)


def _of_gguf(path: str, order: dict) -> dict:
    with open(path, "rb") as file:
        if file.read(4) != b"GGUF":
            raise LoadError(f"{os.path.basename(path)} is no GGUF file; convert or download the model again")
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:

            def number_after(key: bytes) -> tuple:
                at = data.find(key, 0, _GGUF_HEADER_BYTES) + len(key)
                return (int.from_bytes(data[at : at + 4], "little"), at) if at >= len(key) else (0, 0)

            # A key is followed by its type: 4 for a number, and 8 for a string with 8 bytes for its length.
            length, at = number_after(b"tokenizer.chat_template\x08\0\0\0")
            template = data[at + 8 : at + 8 + length].decode(errors="replace")
            has_pooling = number_after(b".pooling_type\x04\0\0\0")[0] > 0
            context = number_after(b".context_length\x04\0\0\0")[0]
    command = [supplies.llama_server(order["may_install"]), "--model", path, "--alias", order["service"], "--jinja"]
    if "OMP_NUM_THREADS" in os.environ and "LLAMA_ARG_THREADS" not in os.environ:
        command += ["--threads", os.environ["OMP_NUM_THREADS"]]
    if not has_pooling:
        return _offer({"llama.cpp": command}, _text_paths(template), template)
    # A text must fit into one batch.
    batch = str(min(context or 512, 8192))
    return _offer(
        {"llama.cpp": [*command, "--embeddings", "--batch-size", batch, "--ubatch-size", batch]}, [EMBEDDINGS]
    )


def _of_directory(source: dict, order: dict) -> dict:
    path = Path(source["path"])
    if (path / "modules.json").exists():
        return {"has_embeddings": True, "openai_hint": _ONLY_EMBEDDINGS}
    config, template = read_json(path / "config.json"), _chat_template(path)
    has_images = "vision_config" in config and bool(template)
    is_causal = (config.get("architectures") or [""])[0].endswith(("ForCausalLM", "LMHeadModel"))
    if not (is_causal or has_images) or config.get("is_encoder_decoder"):
        return {}
    if not any((path / name).exists() for name in TOKENIZER_FILES):
        return {"openai_hint": "save its tokenizer into its directory"}
    size = max(sum(file.stat().st_size for file in path.glob(kind)) for kind in ("*.safetensors", "pytorch_model*.bin"))
    copies = (order["memory_bytes"] * order["workers"] or float("inf")) / (_PROCESS_BYTES + (0 if _gpus() else size))
    commands, lack = {}, "an engine needs 1.25 GiB beside the weights; raise --memory"
    if copies >= 1:
        vllm, lack = _vllm(source, config, order["service"]), _lack_of_transformers(order["may_install"])
        if vllm:
            commands["vLLM"] = vllm
        if not lack:
            module = __package__ + ".transformers_serve"
            commands["transformers serve"] = [*supplies.with_added(), sys.executable, "-m", module, str(path)]
    if not commands:
        print(f"Model {source['name']} does not answer OpenAI's protocol: {lack}.")
        return {"openai_hint": lack}
    offer = _offer(commands, _text_paths(template), template, has_images)
    for plan in offer["engines"]:
        # vLLM fills its GPUs with a cache.
        fills_gpu = _gpus() > 0 and (plan["name"] == "vLLM" or size > _SMALL_BYTES or _share() is not None)
        plan["is_exclusive"] = fills_gpu or copies < 1 + order["workers"]
    return offer


def _chat_template(path: Path) -> str:
    if (path / "chat_template.jinja").exists():
        return (path / "chat_template.jinja").read_text(encoding="utf-8")
    files = (read_json(path / name) for name in ("chat_template.json", "tokenizer_config.json"))
    return "".join(str(file.get("chat_template") or "") for file in files)


def _share() -> str | None:
    """The fraction of a shared GPU that a framework may fill. The node computes it for JAX."""
    return os.environ.get("XLA_PYTHON_CLIENT_MEM_FRACTION") if "FNODE_GPU_SHARE_BYTES" in os.environ else None


def _vllm(source: dict, config: dict, service: str) -> list:
    if importlib.util.find_spec("vllm") and not shutil.which("vllm"):
        command: list = [sys.executable, "-m", "vllm.entrypoints.cli.main"]
    elif shutil.which("vllm"):
        command = ["vllm"]
    else:
        return []
    if "adapter" in source:
        lora = read_json(Path(source["adapter"], adapters.CONFIG))
        rank = next((rank for rank in _LORA_RANKS if rank >= lora.get("r", 0)), None)
        unusual = "use_dora modules_to_save rank_pattern alpha_pattern trainable_token_indices layer_replication"
        if lora.get("peft_type") != "LORA" or not rank or any(map(lora.get, unusual.split())):
            return []
        command += ["serve", source["base"], "--tokenizer", source["path"], "--served-model-name", service + ":base"]
        command += ["--enable-lora", "--max-lora-rank", str(rank), "--lora-modules", f"{service}={source['adapter']}"]
    else:
        command += ["serve", source["path"], "--served-model-name", service]
    if _gpus() > 1:
        is_divisible = config.get("text_config", config).get("num_attention_heads", 0) % _gpus() == 0
        command += ["--tensor-parallel-size" if is_divisible else "--pipeline-parallel-size", str(_gpus())]
    if _share():
        command += ["--gpu-memory-utilization", _share()]
    if _version("vllm") >= [0, 14]:
        # Otherwise it fails if the cache for the model's longest context does not fit.
        command += ["--max-model-len", "auto"]
    return [*command, "--disable-uvicorn-access-log"]


def _version(package: str) -> list:
    try:
        return [int(number) for number in re.findall(r"\d+", importlib.metadata.version(package))]
    except importlib.metadata.PackageNotFoundError:
        return []


def _lack_of_transformers(may_install: bool) -> str:
    """What keeps ``transformers serve`` from running."""
    spec = importlib.util.find_spec("transformers")
    if spec and not Path(spec.origin or "").with_name("cli").joinpath("serving/completion.py").exists():
        return "its Transformers is too old for that; add vllm or transformers>=5.27 to the requirements of the service"
    needed = ["transformers", "torch", "accelerate", "fastapi", "uvicorn", "openai", "requests", "rich"]
    missing = supplies.add_packages(needed, may_install)
    return f"add {', '.join(missing)} to the requirements of the service" if missing else ""
