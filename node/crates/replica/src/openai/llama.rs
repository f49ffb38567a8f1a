//! Calls the server of llama.cpp, and corrects where it departs from OpenAI's protocol. This file has the requests and
//! the errors, and `answers` the rest. `foundations/_serving/transformers_serve.py` does the same for Transformers.

use std::sync::Arc;

use futures::StreamExt as _;
use http_body_util::{BodyExt as _, Limited};
use hyper::StatusCode;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::answers::{AnswerCorrector, Expectation};
use super::{BodyFields, with_model};
use crate::command::Proxy;
use crate::response::{self, HttpError, ReplicaResponse};

pub(crate) const NAME: &str = "llama.cpp";
/// Maximum number of prompts times `n`.
const CHOICES_MAX: u64 = 1_024;
/// Number of choices of one request that the engine has at the same time.
const CHOICES_AT_ONCE: usize = 16;
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// The tokens that a prompt and its answer may have. The engine chooses fewer than the model has if memory is short.
pub(crate) async fn context_tokens(proxy: &Arc<Proxy>) -> Option<u64> {
    let properties = read(proxy.get("/props").await.ok()?, ANSWER_BYTES_MAX).await.ok()?;
    properties["default_generation_settings"]["n_ctx"].as_u64()
}

pub(crate) struct LlamaCall<'a> {
    pub(crate) proxy: &'a Arc<Proxy>,
    pub(crate) context_tokens: Option<u64>,
    pub(crate) path: &'a str,
    pub(crate) model: &'a str,
    pub(crate) fields: BodyFields<'a>,
}

impl LlamaCall<'_> {
    pub(crate) async fn respond(mut self) -> Result<ReplicaResponse, HttpError> {
        // The engine merges the tokens that may begin a stop string, and a stream loses their probabilities.
        if self.option("logprobs") == true && !self.stops().is_empty() {
            return Err(HttpError::bad_request(
                "llama.cpp gives wrong logprobs with stop; leave out stop, and cut the text yourself",
            ));
        }
        let expectation = Expectation {
            choices_per_prompt: self.option("n").as_u64().unwrap_or(1),
            top_logprobs: self.option("top_logprobs").as_u64().unwrap_or(0) as usize,
            streams_usage: self.option("stream_options")["include_usage"] == true,
            output_tokens: self.option("max_output_tokens").as_u64(),
            context_tokens: self.context_tokens,
        };
        if expectation.top_logprobs == 0 {
            self.fields.remove("top_logprobs");
        }
        if self.path == "/v1/embeddings" {
            self.send(Vec::new()).await
        } else if self.option("stream") == true {
            Ok(AnswerCorrector::new(expectation).stream(self.send(Vec::new()).await?))
        } else {
            self.join_choices(expectation).await
        }
    }

    fn option(&self, name: &str) -> Value {
        self.fields.get(name).and_then(|text| serde_json::from_str(text.get()).ok()).unwrap_or_default()
    }

    /// Completions ignore a single string, and an empty one would end every text at once.
    fn stops(&self) -> Vec<Value> {
        let stops = match self.option("stop") {
            Value::Array(all) => all,
            one => vec![one],
        };
        stops.into_iter().filter(|stop| stop != "" && !stop.is_null()).collect()
    }

    /// Without a stream, the engine reports the tokens of only one choice. So each choice is a request.
    async fn join_choices(&self, expectation: Expectation) -> Result<ReplicaResponse, HttpError> {
        let prompts = match self.option("prompt") {
            Value::Array(all) if !all.iter().any(Value::is_number) => all,
            one => vec![one],
        };
        let (each, seed) = (expectation.choices_per_prompt, self.option("seed").as_u64());
        let count = each * prompts.len() as u64;
        if count > CHOICES_MAX {
            let message = format!("the request has more than {CHOICES_MAX} choices; lower n, or send fewer prompts");
            return Err(HttpError::bad_request(message));
        }
        let requests = futures::stream::iter(0..count).map(|index| {
            let seed = seed.map(|first| (first + index % each) % u64::from(u32::MAX));
            let prompt = prompts[(index / each) as usize].clone();
            let changes = vec![("n", json!(1)), ("seed", json!(seed)), ("prompt", prompt)];
            async move { read(self.send(changes).await?, ANSWER_BYTES_MAX / count as usize).await }
        });
        let (mut pending, mut answers) = (requests.buffered(CHOICES_AT_ONCE), Vec::new());
        while let Some(answer) = pending.next().await {
            answers.push(answer?);
        }
        Ok(response::ok(&AnswerCorrector::new(expectation).join(answers)))
    }

    /// A list with only the tool that `tool_choice` names. The engine ignores such a choice, but can require some tool.
    fn named_tool(&self) -> Result<Option<Box<RawValue>>, HttpError> {
        let choice = self.option("tool_choice");
        if !choice.is_object() {
            return Ok(None);
        }
        let (name, tools) = (&choice["function"]["name"], self.option("tools"));
        let texts: Vec<&RawValue> =
            self.fields.get("tools").and_then(|text| serde_json::from_str(text.get()).ok()).unwrap_or_default();
        let index = (0..texts.len()).find(|&index| name.is_string() && tools[index]["function"]["name"] == *name);
        let index =
            index.ok_or_else(|| HttpError::bad_request("tool_choice needs the function.name of one of the tools"))?;
        Ok(to_raw_value(&[texts[index]]).ok())
    }

    /// `changes` apply only to options that the request has.
    async fn send(&self, mut changes: Vec<(&'static str, Value)>) -> Result<ReplicaResponse, HttpError> {
        changes.push(("stop", self.stops().into()));
        let only_tool = self.named_tool()?;
        changes.extend(only_tool.is_some().then(|| ("tool_choice", json!("required"))));
        let texts: Vec<Box<RawValue>> = changes.iter().map(|it| to_raw_value(&it.1).unwrap_or_default()).collect();
        let mut fields: BodyFields<'_> = self.fields.clone();
        fields.extend(only_tool.as_deref().map(|tools| ("tools".to_owned(), tools)));
        for (change, text) in changes.iter().zip(&texts) {
            if let Some(field) = fields.get_mut(change.0) {
                *field = text;
            }
        }
        let response = self.proxy.post(self.path, with_model(&fields, self.model)).await?;
        match response.status() {
            StatusCode::OK => Ok(response),
            status => Err(explain(status, &read(response, ANSWER_BYTES_MAX).await?["error"])),
        }
    }
}

async fn read(response: ReplicaResponse, bytes_max: usize) -> Result<Value, HttpError> {
    let body = Limited::new(response.into_body(), bytes_max).collect().await.ok();
    let answer = body.and_then(|body| serde_json::from_slice(&body.to_bytes()).ok()).filter(Value::is_object);
    let message = "the answer of llama.cpp is broken or too large; see the log of the service, or ask for less";
    answer.ok_or_else(|| HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, message))
}

/// The engine's own remedies are flags that a client cannot set.
fn explain(status: StatusCode, error: &Value) -> HttpError {
    let message = error["message"].as_str().unwrap_or("llama.cpp has failed; see the log of the service");
    let numbers: Vec<u64> = message.split([' ', '(', ')']).filter_map(|word| word.parse().ok()).collect();
    let is_too_long = error["type"] == "exceed_context_size_error" || message.contains("physical batch size");
    match numbers[..] {
        [tokens, context] if is_too_long => HttpError::bad_request(format!(
            "the input has {tokens} tokens, but the context of the model holds {context}; shorten the input"
        )),
        _ if message.contains("n_cmpl") => HttpError::bad_request(
            "llama.cpp cannot stream so many choices; lower n, or start the service with --env LLAMA_ARG_N_PARALLEL=N",
        ),
        _ => HttpError::new(status, message),
    }
}
