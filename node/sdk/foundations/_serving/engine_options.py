"""The options of OpenAI's protocol that each engine obeys. The replica refuses all others.

A rule has the fields of `OptionRule` in node/crates/replica/src/openai.rs.
"""

from __future__ import annotations

import re

CHAT, COMPLETIONS, RESPONSES = "/v1/chat/completions", "/v1/completions", "/v1/responses"
EMBEDDINGS = "/v1/embeddings"
NO_TOKENS = (
    "input must be a string or a list of strings, and not tokens, which may come from another tokenizer; "
    "in LangChain, set check_embedding_ctx_length=False"
)
WITHOUT_TOOLS = "leave out tools (in Open WebUI, set Function Calling to Legacy in the model's Advanced Params)"
_EFFORTS = ["low", "medium", "high"]
# Obfuscation only pads the events of a stream.
_STREAM_OPTIONS = [
    {**usage, **padding}
    for usage in ({"include_usage": True}, {"include_usage": False}, {})
    for padding in ({}, {"include_obfuscation": True}, {"include_obfuscation": False})
]


def _number(kind: str, least: float, most: float = 2**31 - 1) -> dict:
    return {"types": [kind], "range": [least, most]}


_COUNT, _PENALTY, _FLAG = _number("integer", 1), _number("number", -2, 2), {"types": ["boolean"]}
_RULES: dict = {
    "messages": {"types": ["array"], "is_required": True},
    "prompt": {"types": ["string", "array"], "is_required": True},
    "input": {"types": ["string", "array"], "is_required": True},
    "instructions": {"types": ["string"]},
    "stream": _FLAG,
    "stream_options": {"values": _STREAM_OPTIONS},
    "max_tokens": _COUNT,
    "max_completion_tokens": dict(_COUNT, rename="max_tokens"),
    "max_output_tokens": _COUNT,
    "min_tokens": _number("integer", 0),
    "temperature": _number("number", 0, 2),
    "top_p": _number("number", 0, 1),
    "top_k": dict(_number("integer", -1), replace=[-1, 0]),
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
    "tool_choice": {"types": ["object"], "values": ["auto", "none", "required"]},
    "parallel_tool_calls": _FLAG,
    "reasoning_effort": {"values": _EFFORTS},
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
    CHAT: "messages max_completion_tokens tools " + _SAMPLING,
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
    ("vLLM", CHAT): _FULL_CHAT + " min_tokens structured_outputs reasoning_effort",
    ("vLLM", COMPLETIONS): _PENALTIES + " min_tokens structured_outputs echo logprobs",
}
_DIFFERENCES: dict = {
    ("llama.cpp", CHAT, "response_format"): {
        "replace": [{"type": "json_object"}, {"type": "json_object", "schema": {"type": "object"}}]
    },
    ("llama.cpp", CHAT, "repetition_penalty"): {"rename": "repeat_penalty"},
    ("llama.cpp", COMPLETIONS, "repetition_penalty"): {"rename": "repeat_penalty"},
    ("llama.cpp", EMBEDDINGS, "input"): {"types": ["string", "strings"], "reason": NO_TOKENS},
    ("vLLM", COMPLETIONS, "max_tokens"): _number("integer", 0),
    ("vLLM", COMPLETIONS, "logprobs"): _RULES["top_logprobs"],
}
# What a chat template may get. Other keys could replace the template.
_VARIABLES: dict = {"enable_thinking": [True, False], "reasoning_effort": _EFFORTS}
_WAYS = {"vLLM": "add vllm to the requirements of a model of Transformers", "llama.cpp": "serve a GGUF file"}
_SCORES = "; lm-evaluation-harness can also score in a job, with --model hf"
_OTHER_WAYS = {
    (COMPLETIONS, "echo"): _SCORES,
    (COMPLETIONS, "logprobs"): _SCORES,
    (CHAT, "reasoning_effort"): "; or put it into chat_template_kwargs",
    (CHAT, "response_format"): "; LangChain sends it for with_structured_output",
}


def _reads(template: str, variable: str) -> bool:
    """Whether a tag has the variable. A word of the text or a key of a message does not count."""
    return bool(re.search(r"""\{[{%][^{}]*?(?<![\w.'"|])""" + variable + r"\b", template))


def _of_other_engines(engine: str, path: str) -> dict:
    """Refusals that name the engines which obey an option."""
    ways: dict = {}
    for other, way in _WAYS.items():
        for name in _MORE.get((other, path), "").split():
            ways.setdefault(name, []).append(f"{other} ({way})")
    text = "{} would not obey {}; leave it out, or use {}{}"
    return {
        name: {"reason": text.format(engine, name, " or ".join(others), _OTHER_WAYS.get((path, name), ""))}
        for name, others in ways.items()
    }


def _without_reasoning(template: str) -> dict:
    """The rule for `reasoning_effort="none"`. A template with its own efforts may have no such value."""
    if "reasoning_effort" in template:
        return {}
    if "enable_thinking" in template:
        switch = {"rename": "chat_template_kwargs", "replace": ["none", {"enable_thinking": False}]}
        return {"reasoning_effort": {"values": ["none"], **switch}}
    return {} if "think" in template else {"reasoning_effort": {"neutral": ["none"]}}


def rules(engine: str, path: str, template: str, has_images: bool, parses_tools: bool) -> dict:
    """The rule for each option of a route. `template` is the chat template, which drops what it does not mention."""
    names = {*_OF_ALL[path].split(), *_MORE.get((engine, path), "").split()}
    found = _of_other_engines(engine, path)
    found.update({name: {**_RULES[name], **_DIFFERENCES.get((engine, path, name), {})} for name in names})
    for name in found.keys() & {"tools", "tool_choice", "parallel_tool_calls"}:
        if not _reads(template, "tools"):
            cause = f"the chat template of this model has no tools, so it cannot obey {name}"
            found[name] = {"reason": f"{cause}; use another model, or {WITHOUT_TOOLS}"}
        elif not parses_tools and name in names:
            remedy = f"name one with --env VLLM_FLAGS='--tool-call-parser NAME', or {WITHOUT_TOOLS}"
            found[name] = {"reason": f"no parser is known for the tool calls of this model; {remedy}"}
    if "reasoning_effort" not in template:
        found.pop("reasoning_effort", None)
    if path == CHAT:
        found.update(_without_reasoning(template))
    variables = [{name: value} for name, values in _VARIABLES.items() if name in template for value in values]
    if path == CHAT and variables:
        found["chat_template_kwargs"] = {"values": variables}
    for name in names & {"messages", "input"}:
        found[name]["parts"] = _TEXT_PARTS + ["image_url", "input_image"] * has_images
    for name, value in _NEUTRAL.items():
        found.setdefault(name, {})["neutral"] = [value]
    return {**found, **{name: {"is_label": True} for name in _LABELS}}
