//! Corrects the answers and the streams of llama.cpp. By itself, it counts each choice apart, lists too many
//! alternatives of a token, calls a cut response complete, and leaves out the positions that clients need in events.

use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use crate::response::ReplicaResponse;

const USAGE_COUNTS: [&str; 3] = ["/prompt_tokens", "/completion_tokens", "/prompt_tokens_details/cached_tokens"];

/// What the request says about its answer.
#[derive(Clone, Copy)]
pub(super) struct Expectation {
    pub(super) choices_per_prompt: u64,
    pub(super) top_logprobs: usize,
    pub(super) streams_usage: bool,
    pub(super) output_tokens: Option<u64>,
    pub(super) context_tokens: Option<u64>,
}

pub(super) struct AnswerCorrector {
    expectation: Expectation,
    /// The sums of [`USAGE_COUNTS`].
    counts: [u64; 3],
    /// The last chunk that had a usage.
    usage_chunk: Option<Value>,
    /// The output items of a response, as they were announced.
    items: Vec<Value>,
    events: u64,
    unfinished_line: Vec<u8>,
}

impl AnswerCorrector {
    pub(super) fn new(expectation: Expectation) -> Self {
        Self { expectation, counts: [0; 3], usage_chunk: None, items: vec![], events: 0, unfinished_line: vec![] }
    }

    /// One answer from those for each choice, which are JSON objects.
    pub(super) fn join(mut self, answers: Vec<Value>) -> Value {
        let (mut whole, mut choices) = (Value::Null, Vec::new());
        for answer in answers {
            whole = answer;
            if !whole["choices"][0].is_object() {
                self.correct_response(&mut whole);
                return whole;
            }
            self.correct_choices(&mut whole);
            whole["choices"][0]["index"] = choices.len().into();
            choices.push(whole["choices"][0].take());
        }
        whole["choices"] = choices.into();
        whole["usage"] = self.usage();
        whole
    }

    pub(super) fn stream(mut self, mut response: ReplicaResponse) -> ReplicaResponse {
        response.headers_mut().remove(hyper::header::CONTENT_LENGTH);
        response.map(|body| body.map_frame(move |frame| frame.map_data(|data| self.feed(&data).into())).boxed_unsync())
    }

    fn feed(&mut self, data: &[u8]) -> Vec<u8> {
        let mut corrected = Vec::new();
        for piece in data.split_inclusive(|&byte| byte == b'\n') {
            self.unfinished_line.extend_from_slice(piece);
            if piece.ends_with(b"\n") {
                let line = std::mem::take(&mut self.unfinished_line);
                corrected.extend(self.correct_line(&line).map_or(line, String::into_bytes));
            }
        }
        corrected
    }

    /// `None` if the line stays as it is.
    fn correct_line(&mut self, line: &[u8]) -> Option<String> {
        let data = line.strip_prefix(b"data: ")?;
        if data.starts_with(b"[DONE]") {
            let mut chunk = self.usage_chunk.take().filter(|_| self.expectation.streams_usage)?;
            chunk["choices"] = json!([]);
            chunk["usage"] = self.usage();
            return Some(format!("data: {chunk}\n\ndata: [DONE]\n"));
        }
        let mut event = serde_json::from_slice(data).ok().filter(Value::is_object)?;
        if event["type"].is_string() {
            self.correct_event(&mut event);
        } else if self.correct_choices(&mut event) {
            self.usage_chunk = Some(event.clone());
            if event["choices"] == json!([]) {
                return Some(String::new());
            }
        }
        Some(format!("data: {event}\n"))
    }

    /// Also moves the usage into the sums, and returns whether there was one.
    fn correct_choices(&mut self, answer: &mut Value) -> bool {
        for token in
            answer.pointer_mut("/choices/0/logprobs/content").and_then(Value::as_array_mut).into_iter().flatten()
        {
            if let Some(Value::Array(alternatives)) = token.get_mut("top_logprobs") {
                alternatives.truncate(self.expectation.top_logprobs);
            }
        }
        let Some(usage) = answer.get_mut("usage").map(Value::take) else { return false };
        for (sum, pointer) in self.counts.iter_mut().zip(USAGE_COUNTS) {
            *sum += usage.pointer(pointer).and_then(Value::as_u64).unwrap_or(0);
        }
        true
    }

    /// A prompt counts once for all its choices.
    fn usage(&self) -> Value {
        let ([prompts, written, cached], each) = (self.counts, self.expectation.choices_per_prompt);
        json!({
            "prompt_tokens": prompts / each,
            "completion_tokens": written,
            "total_tokens": prompts / each + written,
            "prompt_tokens_details": { "cached_tokens": cached / each },
        })
    }

    fn correct_event(&mut self, event: &mut Value) {
        set_default(event, "sequence_number", self.events.into());
        self.events += 1;
        if let Some(response) = event.get_mut("response") {
            return self.correct_response(response);
        }
        if event["type"] == "response.output_item.added" {
            self.items.push(event["item"].clone());
        }
        let ids = [&event["item_id"], &event["item"]["id"], &event["item"]["call_id"]];
        let is_meant =
            |item: &Value| ids.iter().any(|&id| id.is_string() && [&item["id"], &item["call_id"]].contains(&id));
        if let Some(index) = self.items.iter().rposition(is_meant) {
            set_default(event, "output_index", index.into());
            if event["item_id"].is_string() && self.items[index]["type"] != "function_call" {
                set_default(event, "content_index", 0.into());
            }
        }
        if event["type"].as_str().is_some_and(|name| name.starts_with("response.output_text.")) {
            set_default(event, "logprobs", json!([]));
        }
    }

    fn correct_response(&self, response: &mut Value) {
        set_default(response, "output", json!([]));
        let reaches = |count: &str, limit: Option<u64>| limit.is_some() && response["usage"][count].as_u64() >= limit;
        let Expectation { output_tokens, context_tokens, .. } = self.expectation;
        if reaches("output_tokens", output_tokens) || reaches("total_tokens", context_tokens) {
            response["status"] = "incomplete".into();
            response["incomplete_details"] = json!({ "reason": "max_output_tokens" });
            if let Some(status) = response["output"].as_array_mut().and_then(|all| all.last_mut()?.get_mut("status")) {
                *status = "incomplete".into();
            }
        }
    }
}

fn set_default(object: &mut Value, name: &str, value: Value) {
    if let Some(fields) = object.as_object_mut() {
        fields.entry(name).or_insert(value);
    }
}
