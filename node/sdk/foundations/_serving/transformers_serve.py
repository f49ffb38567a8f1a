"""Runs ``transformers serve`` with the arguments of this process, and corrects where it departs from OpenAI's protocol.

By itself, it ignores the temperature of a model that is greedy by default, leaves the stop string in the text, writes
beyond the context, confuses cut and complete answers, knows no role ``developer``, and serves random values for
missing weights.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import importlib
import json
import os
import re
import sys
from typing import Any

import transformers

from .engine_options import CHAT, COMPLETIONS, RESPONSES, WITHOUT_TOOLS

# The engine's own default.
_TOKENS_DEFAULT = 1024
# A chat template is taken to add at most so many tokens to the bytes of a request.
_TEMPLATE_TOKENS = 1024
_ANSWER: contextvars.ContextVar[Answer] = contextvars.ContextVar("answer")


def _engine(module: str) -> Any:
    return importlib.import_module("transformers.cli." + module)


class Answer:
    """Corrects a response, or the events of a stream."""

    def __init__(self, name: str, stops: list, limit: int) -> None:
        self._name, self._stops, self._limit = name, stops, limit
        self._held, self._has_stopped = "", False
        self.end_tokens: Any = None
        self.last_token = -1
        self._places: dict = {}
        self._seen: set = set()
        self._events = 0

    def _renumber(self, event: dict) -> bool:
        """After a tool call, the engine repeats the message at the place of that call. Returns False for a repetition."""
        del event["sequence_number"]
        if "output_index" in event:
            item = event.get("item_id") or event["item"]["id"]
            event["output_index"] = self._places.setdefault(item, len(self._places))
        if "delta" not in event:
            if json.dumps(event) in self._seen:
                return False
            self._seen.add(json.dumps(event))
        event.get("response", {}).get("output", []).sort(key=lambda item: self._places.get(item["id"], 0))
        event["sequence_number"], self._events = self._events, self._events + 1
        return True

    def _has_ended(self) -> bool:
        """Whether the text is complete, even if it has used all its tokens."""
        ends = self.end_tokens if isinstance(self.end_tokens, list) else [self.end_tokens]
        return self._has_stopped or self.last_token in ends

    def _before_stop(self, piece: str, is_last: bool) -> str:
        """Holds back an end that may become a stop string."""
        text = "" if self._has_stopped else self._held + piece
        ends = [text.index(stop) for stop in self._stops if stop in text]
        self._has_stopped |= bool(ends)
        if not ends and not is_last:
            ends = [at for at in range(len(text)) if any(stop.startswith(text[at:]) for stop in self._stops)]
        end = min(ends, default=len(text))
        self._held = text[end:]
        return text[:end]

    def corrected(self, data: bytes) -> bytes:
        event = json.loads(data)
        if isinstance(event.get("error"), str):
            return json.dumps({"error": {"message": event["error"], "type": "server_error"}}).encode()
        if "sequence_number" in event and not self._renumber(event):
            return b""
        whole = event.get("response", event)
        if "model" in whole:
            whole["model"] = self._name
        is_full = (whole.get("usage") or {}).get("output_tokens", 0) >= self._limit
        if whole.get("status") == "completed" and is_full and not self._has_ended():
            for item in whole["output"][-1:]:
                item["status"] = "incomplete"
            whole.update(status="incomplete", incomplete_details={"reason": "max_output_tokens"})
        for choice in event.get("choices", ()) if self._stops else ():
            holder, key = (
                (choice, "text") if "text" in choice else (choice.get("delta", choice.get("message")), "content")
            )
            holder[key] = self._before_stop(holder.get(key) or "", bool(choice.get("finish_reason")))
        for choice in event.get("choices", ()):
            if choice.get("finish_reason") == "length" and self._has_ended():
                choice["finish_reason"] = "stop"
        return json.dumps(event).encode()


class Corrections:
    """A middleware of ASGI. The replica has checked the names and types of the options."""

    def __init__(self, app: Any, path: str) -> None:
        self._app, self._path = app, path
        self._config = transformers.AutoConfig.from_pretrained(path)
        self._tokenizer = transformers.AutoTokenizer.from_pretrained(path)
        self._knows_developer = bool(re.search("""['"]developer['"]""", str(self._tokenizer.chat_template)))
        self._context = getattr(self._config.get_text_config(), "max_position_embeddings", None) or sys.maxsize

    def _prompt_tokens(self, route: str, body: dict) -> int:
        if route == COMPLETIONS:
            return len(self._tokenizer(body["prompt"]).input_ids)
        handler, text_only = _engine("serving.response").ResponseHandler, _engine("serving.utils").Modality.LLM
        messages = body["messages"] if route == CHAT else handler._normalize_input(body)
        chat = handler.get_processor_inputs_from_messages(messages, text_only)
        options = dict(body.get("chat_template_kwargs", {}), tools=handler._normalize_tools(body.get("tools")))
        return len(self._tokenizer.apply_chat_template(chat, add_generation_prompt=True, return_dict=False, **options))

    def _translate_chat(self, body: dict) -> None:
        if isinstance(body.get("input"), list) and "instructions" in body:
            # They would replace a system message.
            body["input"].insert(0, {"role": "system", "content": body.pop("instructions")})
        messages = body.get("messages", body.get("input"))
        for message in messages if isinstance(messages, list) and not self._knows_developer else ():
            if isinstance(message, dict) and message.get("role") == "developer":
                message["role"] = "system"
        if body.get("tools") and not _engine("serving.utils").get_response_template(self._tokenizer, self._config):
            raise ValueError("transformers serve cannot read the tool calls of this model; " + WITHOUT_TOOLS)
        if any(tool.get("function", tool).get("strict") for tool in body.get("tools", ())):
            raise ValueError("transformers serve cannot enforce the schemas of tools; set strict to false")

    async def _translate(self, route: str, body: dict, size: int) -> Answer:
        if isinstance(body.get("prompt"), list) and len(body["prompt"]) == 1:
            body["prompt"] = body["prompt"][0]
        if route == COMPLETIONS and not isinstance(body["prompt"], str):
            raise ValueError(
                "transformers serve takes one string as the prompt; send a request for each text "
                "(batch_size=1 in LangChain, and also tokenized_requests=False in lm-evaluation-harness)"
            )
        self._translate_chat(body)
        key, room = "max_output_tokens" if route == RESPONSES else "max_tokens", self._context
        if size + _TEMPLATE_TOKENS + body.get(key, _TOKENS_DEFAULT) > room:
            room -= await asyncio.to_thread(self._prompt_tokens, route, body)
        if body.get(key, 1) > room:
            cause = f"the input has {self._context - room} tokens, but the context of the model holds {self._context}"
            raise ValueError(f"{cause}; shorten the input" + (f", or lower {key} to {room}" if room > 0 else ""))
        options = {name: body.pop(name) for name in ("top_k", "min_p", "repetition_penalty") if name in body}
        if {*body, *options} & {"temperature", "top_p", "top_k", "min_p"}:
            options["do_sample"] = body.get("temperature") != 0
        if "repetition_penalty" in options:
            options["repetition_penalty"] = float(options["repetition_penalty"])
        biases = [[[int(token)], float(bias)] for token, bias in body.pop("logit_bias", {}).items()]
        stop = body.pop("stop", [])
        stops = list(filter(None, [stop] if isinstance(stop, str) else stop))
        options.update({name: value for name, value in (("sequence_bias", biases), ("stop_strings", stops)) if value})
        answer = Answer(body["model"], stops, body.setdefault(key, min(room, _TOKENS_DEFAULT)))
        body.update(model=self._path, generation_config=json.dumps(options))
        return answer

    async def __call__(self, scope: dict, receive: Any, send: Any) -> None:
        if scope.get("path") not in (CHAT, COMPLETIONS, RESPONSES):
            # Its other routes would let every user of the machine unload the model.
            return await self._app(dict(scope, path="/health"), receive, send)
        web = importlib.import_module("fastapi")
        data, has_started, is_stream = await web.Request(scope, receive).body(), False, False

        async def replay() -> Any:
            return unread.pop() if unread else await receive()

        async def correct(message: dict) -> None:
            nonlocal has_started, is_stream
            if message["type"] == "http.response.start":
                # A status of 500 is followed by its exception, which may be the fault of the request.
                has_started, is_stream = message["status"] != 500, message["status"] == 200 and bool(body.get("stream"))
                message["headers"] = [header for header in message["headers"] if header[0] != b"content-length"]
            elif is_stream:
                events = [answer.corrected(line[6:]) for line in message["body"].split(b"\n") if line[:7] == b"data: {"]
                events += [] if message.get("more_body") or scope["path"] == RESPONSES else [b"[DONE]"]
                message["body"] = b"".join(b"data: " + event + b"\n\n" for event in events if event)
            elif has_started and message["body"]:
                message["body"] = answer.corrected(message["body"])
            if has_started:
                await send(message)

        try:
            body = json.loads(data)
            answer = await self._translate(scope["path"], body, len(data))
            _ANSWER.set(answer)
            unread = [{"type": "http.request", "body": json.dumps(body).encode()}]
            await self._app(scope, replay, correct)
        except Exception as error:
            if has_started:
                raise
            is_of_client = isinstance(error, (ValueError, LookupError, TypeError, AttributeError, web.HTTPException))
            status = 400 if is_of_client or type(error).__module__.startswith("jinja2") else 500
            text = f"the request lacks {error}" if isinstance(error, KeyError) else str(error)
            await web.responses.JSONResponse({"error": text[:500]}, status)(scope, receive, send)


def _refuse_missing_weights() -> None:
    load = transformers.PreTrainedModel.from_pretrained.__func__

    def checked(cls: Any, *arguments: Any, **options: Any) -> Any:
        model, loading = load(cls, *arguments, **dict(options, output_loading_info=True))
        if loading["missing_keys"]:
            raise ValueError(f"the weight {min(loading['missing_keys'])} is missing")
        return (model, loading) if options.get("output_loading_info") else model

    transformers.PreTrainedModel.from_pretrained = classmethod(checked)


def _search_stops_in_answers_only() -> None:
    """A stop string would also match if it begins in the prompt. Each generation has its own criterion."""
    check = transformers.StopStringCriteria.__call__

    def checked(self: Any, tokens: Any, *arguments: Any, **options: Any) -> Any:
        start = vars(self).setdefault("answer_start", tokens.shape[1] - options.get("new_token_length", 1))
        return check(self, tokens[:, start:], *arguments, **options)

    transformers.StopStringCriteria.__call__ = checked


def _record_last_tokens() -> None:
    """The engine only counts the tokens, so it overlooks an end that is the last one allowed."""
    client, streamer = _engine("serving.model_manager").EngineClient, _engine("serving.utils").Detokenizer
    generate, stream, put = client.generate_non_streaming, client.generate_streaming, streamer.put_token

    async def generate_whole(self: Any, inputs: dict, options: dict) -> tuple:
        answer, result = _ANSWER.get(), await generate(self, inputs, options)
        answer.end_tokens, answer.last_token = options["eos_token_id"], int(result[2][-1])
        return result

    def generate_stream(self: Any, inputs: dict, options: dict, **more: Any) -> tuple:
        answer, result = _ANSWER.get(), stream(self, inputs, options, **more)
        answer.end_tokens, result[1].answer = options["eos_token_id"], answer
        return result

    def put_token(self: Any, token: int) -> None:
        self.answer.last_token = token
        put(self, token)

    client.generate_non_streaming, client.generate_streaming = generate_whole, generate_stream
    streamer.put_token = put_token


def main() -> None:
    path, _, host, _, port = sys.argv[1:]
    # The engine would take "@" or ":" in a path for a revision or a file.
    directory, path = os.path.split(path)
    os.chdir(directory)
    config = importlib.import_module("uvicorn").Config
    configure = config.__init__
    config.__init__ = lambda self, app, **more: configure(self, Corrections(app, path), **dict(more, access_log=False))
    # Another version of the engine may lack these names, and must still start.
    with contextlib.suppress(AttributeError):
        _record_last_tokens()
    _engine("serve").Serve(force_model=path, host=host, port=int(port))


# The engine loads the model in another process, which imports this module under the second name.
if __name__ in ("__main__", "__mp_main__"):
    _refuse_missing_weights()
    _search_stops_in_answers_only()
if __name__ == "__main__":
    main()
