"""`transformers serve` and llama.cpp in a replica. Their texts equal those of the library, and no option is ignored."""

import contextlib
import json
import os
import pathlib
import tempfile
import time

import gguf
import peft
import psutil
import safetensors.torch
import torch
from language_models import CHAT, CONTEXT, greedy, save_gguf, tiny
from support import ROOT, Case, Replica, models, until

VARIABLES = {
    "PYTHONPATH": f"{ROOT / 'node/sdk'}:{os.environ['PYTHONPATH']}",
    "OMP_NUM_THREADS": "1",
    "HF_HUB_OFFLINE": "1",
}
BODIES = {
    "chat/completions": {"messages": CHAT, "max_tokens": 24},
    "completions": {"prompt": "Once", "max_tokens": 24},
    "responses": {"input": CHAT[0]["content"], "max_output_tokens": 24},
}
FUNCTION = {"name": "add", "parameters": {"type": "object", "properties": {}}}
# Each of these must change the answer, or be refused.
OPTIONS = [
    *({name: 2} for name in ("n", "best_of", "temperature", "max_tokens", "max_output_tokens", "unknown")),
    *({name: True} for name in ("logprobs", "echo", "store", "background")),
    *({name: "x"} for name in ("suffix", "instructions", "previous_response_id", "temperature", "seed")),
    {"frequency_penalty": -2},
    {"presence_penalty": -2},
    {"repetition_penalty": 50},
    {"top_logprobs": 2},
    {"logit_bias": {"40": 100}},
    {"reasoning_effort": "high"},
    {"response_format": {"type": "json_object"}},
    {"text": {"format": {"type": "json_object"}}},
    {"tools": [{"type": "function", "function": FUNCTION}]},
    {"tool_choice": "required"},
    {"chat_template_kwargs": {"enable_thinking": True}},
    {"generation_config": '{"num_beams": 1}'},
]


def text_of(answer):
    if "choices" in answer:
        return "".join(
            it.get("text") or it.get("message", it.get("delta", {})).get("content") or "" for it in answer["choices"]
        )
    return answer["output"][0]["content"][0]["text"] if "output" in answer else answer.get("delta", "")


class Tiny(Case):
    @classmethod
    def setUpClass(cls):
        cls.directory = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.model, cls.tokenizer = tiny(cls.directory / "base")

    @classmethod
    def serve(cls, *names, **limits):
        return Replica(cls.addClassCleanup, (), models(*(cls.directory / name for name in names)), VARIABLES, **limits)

    def ask(self, route, **options):
        return self.replica.call("/v1/" + route, {"model": "any", "temperature": 0, **BODIES[route], **options})

    def text(self, route, **options):
        with self.replica.open("/v1/" + route, {"temperature": 0, **BODIES[route], **options}) as response:
            body = response.read().decode()
        self.assertEqual(response.status, 200, body)
        events = (
            [line[6:] for line in body.splitlines() if line.startswith("data: {")] if options.get("stream") else [body]
        )
        return "".join(text_of(json.loads(event)) for event in events)

    def expected(self, route):
        return greedy(self.model, self.tokenizer, BODIES[route].get("prompt", CHAT), 24)


class OfEachEngine:
    def test_greedy_texts_equal_those_of_the_library(self):
        for route in BODIES:
            for stream in (False, True):
                self.assertEqual(self.text(route, stream=stream, n=1, user="ada", stop=None), self.expected(route))
            self.assertEqual(self.ask(route)[1]["model"], "demo")

    def test_an_option_changes_the_answer_or_is_refused(self):
        def essence(answer):
            return text_of(answer), [it.get("logprobs") for it in answer.get("choices", ())]

        for route in BODIES:
            plain = essence(self.ask(route)[1])
            for option in OPTIONS:
                with self.subTest(route=route, option=option):
                    status, answer = self.ask(route, **option)
                    if status == 200:
                        self.assertNotEqual(essence(answer), plain)
                    else:
                        self.assertEqual((status, min(option) in str(answer)), (400, True), answer)

    def test_sampling_and_stop_strings(self):
        for route in ("chat/completions", "completions"):
            whole = self.expected(route)
            for narrow in ({"top_k": 1}, {"top_p": 0.001}, {"min_p": 1}):
                self.assertEqual(self.text(route, temperature=2, **narrow), whole)
            a, b, c = (self.text(route, temperature=1, seed=seed) for seed in (1, 1, 2))
            self.assertTrue(a == b != c)
            # At max_tokens, llama.cpp does not stream what it has held back.
            held = [whole[-1] + "never"] if isinstance(self, Transformers) else []
            for stop in (whole[5:8], whole[-2:], whole[:2] + "never", *held):
                for stream in (False, True):
                    with self.subTest(route=route, stop=stop, stream=stream):
                        self.assertEqual(self.text(route, stop=[stop], stream=stream), whole.partition(stop)[0])

    def test_a_wrong_request_is_no_error_of_the_server(self):
        image = [{"type": "image_url", "image_url": {"url": "data:,"}}]
        chats = [[{"role": "user", "content": content}] for content in (image, 5, "a" * CONTEXT)]
        for messages in (None, "a", [], [1], [{"content": "a"}], *chats):
            with self.subTest(str(messages)[:80]):
                self.assertEqual(self.ask("chat/completions", messages=messages)[0], 400)
        answer = self.ask("completions", prompt="a" * (CONTEXT - 5), max_tokens=None)[1]
        self.assertEqual(answer["choices"][0]["finish_reason"], "length")

    def test_a_client_that_leaves_ends_the_work(self):
        def used():
            return sum(it.cpu_times().user for it in psutil.Process(self.replica.process.pid).children(recursive=True))

        def is_idle():
            before = used()
            time.sleep(0.5)
            return used() - before < 0.02

        long, start = {"prompt": "a", "max_tokens": 2000, "temperature": 0}, used()
        self.text("completions", **long)
        one = used() - start
        for stream in (True, False):
            body, start = json.dumps(dict(long, stream=stream)), used()
            with contextlib.ExitStack() as clients:
                for _ in range(30):
                    request = f"POST /v1/completions HTTP/1.1\r\nHost: a\r\nContent-Length: {len(body)}\r\n\r\n{body}"
                    clients.enter_context(self.replica.connect()).sendall(request.encode())
                until(lambda start=start: used() > start + one / 4, "the engine works")
            until(is_idle, "the engine rests")
            self.assertLess(used() - start, 10 * one)
            self.assertEqual(self.replica.status()["requests"], 0)


class Transformers(OfEachEngine, Tiny):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.replica = cls.serve("base", timeout_s=540).ready()

    def test_predict_obeys_or_refuses(self):
        expected = self.expected("chat/completions")[:2]
        for path, key in (("/predict", "messages"), ("/predict", "inputs"), ("/invocations", "inputs")):
            options = {"max_tokens": 2, "temperature": 0}
            for given in (options, {"parameters": options}):
                answer = self.replica.call(path, {key: CHAT, **given})[1]
                self.assertIn(json.dumps({"role": "assistant", "content": expected}), json.dumps(answer))
            status, answer = self.replica.call(path, {key: CHAT, "presence_penalty": 1})
            self.assertEqual((status, "presence_penalty" in answer["error"]), (400, True))


class LlamaCpp(OfEachEngine, Tiny):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        save_gguf(cls.model, cls.tokenizer, cls.directory / "tiny.gguf")
        cls.replica = cls.serve("tiny.gguf").ready()

    def test_embeddings(self):
        save_gguf(self.model, self.tokenizer, self.directory / "mean.gguf", gguf.PoolingType.MEAN)
        answer = self.serve("mean.gguf").ready().call("/v1/embeddings", {"input": "Once"})[1]
        mean = self.model.model(**self.tokenizer("Once", return_tensors="pt")).last_hidden_state[0].mean(0)
        torch.testing.assert_close(torch.tensor(answer["data"][0]["embedding"]), mean / mean.norm(), atol=1e-3, rtol=0)

    def test_a_broken_file_and_other_routes(self):
        (self.directory / "cut.gguf").write_bytes((self.directory / "tiny.gguf").read_bytes()[:20000])
        self.assertIn("llama.cpp has failed", self.serve("cut.gguf").failure())
        self.assertIn("only OpenAI's protocol", self.replica.call("/predict", {"inputs": "a"})[1]["error"])


class Adapters(Tiny):
    def test_an_adapter_with_memory_for_one_copy(self):
        of_base = self.expected("completions")
        self.model = peft.get_peft_model(self.model, peft.LoraConfig(task_type="CAUSAL_LM", init_lora_weights=False))
        self.model.save_pretrained(self.directory / "tuned")
        expected = self.expected("completions")
        self.assertNotEqual(expected, of_base)
        self.assertIn("--model tuned --model BASE", self.serve("tuned").failure())
        self.replica = self.serve("tuned", "base", memory_bytes=2 << 30, timeout_s=540).ready()
        answer = self.replica.call("/predict", {"inputs": "Once", "max_tokens": 24, "temperature": 0})[1]
        self.assertEqual(answer, [{"generated_text": "Once" + expected}])
        self.assertEqual(self.text("completions"), expected)
        self.assertEqual(self.replica.log().count("starting transformers serve"), 2)


class MissingWeights(Tiny):
    def test_they_are_not_served(self):
        weights = {name: value for name, value in self.model.state_dict().items() if "lm_head" not in name}
        safetensors.torch.save_file(weights, self.directory / "base/model.safetensors")
        self.assertIn("lacks the weights 'lm_head.weight'", self.serve("base").failure())
