"""Turns the limits of a service into settings of its engine, which would otherwise plan with the whole machine.

`memory_bytes` is the service's ``--memory``, or 0.
"""

from __future__ import annotations

import os
from typing import Callable

from .cuda_memory import Card, cards

# The memory of the processes of an engine in Python, without the weights.
PROCESS_BYTES = 1280 << 20
# The same for llama.cpp, with its buffers and the replica.
_LLAMA_BYTES = 384 << 20
# What CUDA itself takes of a share, as in the node's rule for JAX.
_CUDA_BYTES = 768 << 20
# The defaults of the engines.
_VLLM_FRACTION, _PROMPT_CACHE_MIB, _MARGIN_MIB = 0.92, 8192, 1024
_CONTEXT_STEP = 1024


def gpus() -> int:
    names = ("CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES")
    return max(len(set(os.environ.get(name, "").split(",")) - {"", "-1"}) for name in names)


def share() -> str | None:
    """The fraction of a shared GPU that a framework may fill. The node computes it for JAX."""
    return os.environ.get("XLA_PYTHON_CLIENT_MEM_FRACTION") if "FNODE_GPU_SHARE_BYTES" in os.environ else None


def _of_machine(card: Card, memory_bytes: int) -> int:
    """What an engine may take on an integrated card. No cgroup counts it, and a full machine hangs."""
    return max(memory_bytes - PROCESS_BYTES, memory_bytes // 2) or card.total_bytes // 2


def vllm_fraction(memory_bytes: int) -> str | None:
    """None if its default fits."""
    if share() or not gpus():
        return share()
    fractions = []
    for card in cards():
        if card.is_integrated:
            fractions.append(min(_of_machine(card, memory_bytes) / card.total_bytes, _VLLM_FRACTION))
        elif card.free_bytes - _CUDA_BYTES < _VLLM_FRACTION * card.total_bytes:
            fractions.append((card.free_bytes - _CUDA_BYTES) / card.total_bytes)
    return f"{max(min(fractions), 0.01):.4f}" if fractions else None


def _margins(memory_bytes: int) -> list[int]:
    """The bytes that llama.cpp must leave free on each card."""
    fraction = float(share() or 0)
    if not fraction:
        return [card.free_bytes - _of_machine(card, memory_bytes) for card in cards() if card.is_integrated]
    own = int(os.environ["FNODE_GPU_SHARE_BYTES"])
    own -= min(_CUDA_BYTES, own // 2)
    return [card.free_bytes - own for card in cards()] or [int(own / fraction) - own]


def llama_variables(memory_bytes: int, weight_bytes: int, number: Callable[[str], int]) -> dict[str, str]:
    """Unlike flags, variables do no harm to a version that lacks them. `number` reads a key of the GGUF file."""
    variables = {}
    if gpus() and (margins := _margins(memory_bytes)):
        variables["LLAMA_ARG_FIT_TARGET"] = ",".join(str(max(margin >> 20, _MARGIN_MIB)) for margin in margins)
    if not memory_bytes:
        return variables
    # A quarter of the rest is for earlier prompts, and half of it for the context.
    rest = max(memory_bytes - _LLAMA_BYTES - (0 if gpus() else weight_bytes), 0)
    variables["LLAMA_ARG_CACHE_RAM"] = str(min(rest // 4 >> 20, _PROMPT_CACHE_MIB))
    heads = number("attention.head_count")
    width = number("attention.key_length") or number("embedding_length") // max(heads, 1)
    # Each head of each layer keeps a key and a value, with 2 bytes for a number.
    token_bytes = number("block_count") * (number("attention.head_count_kv") or heads) * width * 4
    if token_bytes and not gpus() and not number("pooling_type"):
        tokens = max(rest // 2 // token_bytes // _CONTEXT_STEP, 1) * _CONTEXT_STEP
        if tokens < number("context_length"):
            print(f"--memory has room for a context of {tokens} tokens; the model allows {number('context_length')}.")
            variables["LLAMA_ARG_CTX_SIZE"] = str(tokens)
    return variables
