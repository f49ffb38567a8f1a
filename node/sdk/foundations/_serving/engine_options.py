"""The options of OpenAI's protocol that each engine obeys. The replica refuses all others.

A rule has the fields of `OptionRule` in node/crates/replica/src/openai.rs.
"""

from __future__ import annotations

import re

CHAT, COMPLETIONS, RESPONSES = "/v1/chat/completions", "/v1/completions", "/v1/responses"
EMBEDDINGS = "/v1/embeddings"


def _number(kind: str, least: float, most: float = 2**31 - 1) -> dict:
    return {"types": [kind], "range": [least, most]}


_COUNT, _PENALTY, _FLAG = _number("integer", 1), _number("number", -2, 2), {"types": ["boolean"]}
_RULES: dict = {
    "messages": {"types": ["array"], "is_required": True},
    "prompt": {"types": ["string", "array"], "is_required": True},
    "input": {"types": ["string", "array"], "is_required": True},
    "instructions": {"types": ["string"]},
    "stream": _FLAG,
    "stream_options": {"values": [{"include_usage": True}, {"include_usage": False}]},
    "max_tokens": _COUNT,
    "max_completion_tokens": dict(_COUNT, rename="max_tokens"),
    "max_output_tokens": _COUNT,
    "min_tokens": _number("integer", 0),
    "temperature": _number("number", 0, 2),
    "top_p": _number("number", 0, 1),
    "top_k": _number("integer", 0),
    "min_p": _number("number", 0, 1),
    # With the next number, llama.cpp chooses a seed at random.
    "seed": _number("integer", 0, 2**32 - 2),
    "stop": {"types": ["string", "strings"]},
    "n": _COUNT,
    "frequency_penalty": _PENALTY,
    "presence_penalty": _PENALTY,
    "repetition_penalty": _number("number", 0.01, 100),
    "logit_bias": {"types": ["object"]},
    "logprobs": _FLAG,
    "top_logprobs": _number("integer", 0, 20),
    "echo": _FLAG,
    "ignore_eos": _FLAG,
    "response_format": {"types": ["object"]},
    "structured_outputs": {"types": ["object"]},
    "tools": {"types": ["array"]},
    "tool_choice": {"values": ["auto", "none", "required"]},
    "parallel_tool_calls": _FLAG,
    # Other keys could replace the template.
    "chat_template_kwargs": {"values": [{"enable_thinking": True}, {"enable_thinking": False}]},
    "encoding_format": {"values": ["float", "base64"]},
}
# Many clients send the defaults of the protocol.
_NEUTRAL: dict = {
    **dict.fromkeys(("n", "best_of"), 1),
    **dict.fromkeys(("frequency_penalty", "presence_penalty", "top_logprobs"), 0),
    **dict.fromkeys(("logprobs", "echo", "store", "background"), False),
    **dict.fromkeys(("tool_choice", "service_tier"), "auto"),
    "tools": [],
    "include": [],
    "logit_bias": {},
    "stream_options": {},
    "parallel_tool_calls": True,
    "response_format": {"type": "text"},
    "text": {"format": {"type": "text"}},
    "modalities": ["text"],
    "truncation": "disabled",
    "suffix": "",
}
_LABELS = ("model", "user", "metadata", "safety_identifier", "prompt_cache_key")
_TEXT_PARTS = ["text", "input_text", "output_text", "reasoning_text"]
_SAMPLING = "stream stream_options max_tokens temperature top_p top_k min_p seed stop logit_bias repetition_penalty"
_PENALTIES = "n frequency_penalty presence_penalty ignore_eos"
_OF_ALL = {
    CHAT: "messages max_completion_tokens tools chat_template_kwargs " + _SAMPLING,
    COMPLETIONS: "prompt " + _SAMPLING,
    RESPONSES: "input instructions stream max_output_tokens temperature top_p",
    EMBEDDINGS: "input encoding_format",
}
_FULL_CHAT = _PENALTIES + " logprobs top_logprobs response_format tool_choice parallel_tool_calls"
# Transformers turns `frequency_penalty` into another kind of penalty, and only appends `suffix`.
_MORE = {
    ("transformers serve", RESPONSES): "tools",
    ("llama.cpp", CHAT): _FULL_CHAT,
    ("llama.cpp", COMPLETIONS): _PENALTIES,
    ("llama.cpp", RESPONSES): "tools",
    ("vLLM", CHAT): _FULL_CHAT + " min_tokens structured_outputs",
    ("vLLM", COMPLETIONS): _PENALTIES + " min_tokens structured_outputs echo logprobs",
}
_DIFFERENCES: dict = {
    ("llama.cpp", CHAT, "response_format"): {
        "replace": [{"type": "json_object"}, {"type": "json_object", "schema": {"type": "object"}}]
    },
    ("llama.cpp", CHAT, "repetition_penalty"): {"rename": "repeat_penalty"},
    ("llama.cpp", COMPLETIONS, "repetition_penalty"): {"rename": "repeat_penalty"},
    ("vLLM", CHAT, "tool_choice"): {"types": ["object"]},
    ("vLLM", COMPLETIONS, "logprobs"): _RULES["top_logprobs"],
}


def _reads(template: str, variable: str) -> bool:
    """Whether a tag has the variable. A word of the text or a key of a message does not count."""
    return bool(re.search(r"""\{[{%][^{}]*?(?<![\w.'"|])""" + variable + r"\b", template))


def rules(engine: str, path: str, template: str, has_images: bool) -> dict:
    """The rule for each option of a route. `template` is the chat template, which drops what it does not mention."""
    names = {*_OF_ALL[path].split(), *_MORE.get((engine, path), "").split()}
    dropped = set() if _reads(template, "tools") else names & {"tools", "tool_choice", "parallel_tool_calls"}
    if "enable_thinking" not in template:
        names -= {"chat_template_kwargs"}
    found = {name: {**_RULES[name], **_DIFFERENCES.get((engine, path, name), {})} for name in names}
    for name in dropped:
        found[name] = {
            "reason": f"the chat template of this model has no tools; leave out {name}, or use another model"
        }
    for name in names & {"messages", "input"}:
        found[name]["parts"] = _TEXT_PARTS + ["image_url", "input_image"] * has_images
    for name, value in _NEUTRAL.items():
        found.setdefault(name, {})["neutral"] = [value]
    return {**found, **{name: {"is_label": True} for name in _LABELS}}
