//! The routes of packages and models: those of Foundations, the Open Inference Protocol v2, MLflow and OpenAI.
//! This file finds the function and checks sizes. The workers decode the values.

use std::sync::Arc;

use api::replica::{OPENAI_PATHS, SHADOW_HEADER};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::header::{self as names, HeaderValue};
use hyper::{Method, StatusCode};
use serde_json::json;
use tokio::sync::oneshot;

use crate::body::{self, Payload};
use crate::engine::InferenceEngine;
use crate::pool::Pool;
use crate::queue::{BatchTarget, CallReply, Operation, QueuedCall};
use crate::response::{self, HttpError, JSON, ReplicaResponse, header, ok, whole};
use crate::sources::{Format, PREDICT};
use crate::{lock, rows};

/// Length of the JSON in a body with binary tensors.
const JSON_LENGTH_HEADER: &str = "inference-header-content-length";
const VERSION: &str = env!("CARGO_PKG_VERSION");
const EVALUATE: &str = "evaluate";
const RETRAIN: &str = "retrain";

type RouteRequest = hyper::Request<Payload>;
type HttpResult = Result<ReplicaResponse, HttpError>;

pub(crate) async fn respond(pool: &Arc<Pool>, request: response::UploadRequest) -> HttpResult {
    let (head, incoming) = request.into_parts();
    let is_from_browser = head.headers.contains_key(names::ORIGIN);
    let payload = body::read(incoming, header(&head.headers, "content-encoding"), &pool.body_budget).await?;
    let mut response =
        route(pool, RouteRequest::from_parts(head, payload)).await.unwrap_or_else(HttpError::into_response);
    // The gateway decides which origins get this far.
    if is_from_browser {
        response.headers_mut().insert(names::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    }
    Ok(response)
}

async fn route(pool: &Arc<Pool>, request: RouteRequest) -> HttpResult {
    let uri = request.uri().clone();
    let path: Vec<&str> = uri.path().split('/').filter(|part| !part.is_empty()).collect();
    let method = if request.method() == Method::HEAD { Method::GET } else { request.method().clone() };
    let predict = |operation| BatchTarget { operation, source: 0, entrypoint: 0, naming: 0, is_check: false };
    match (method.as_str(), path.as_slice()) {
        ("OPTIONS", _) => Ok(preflight(&request)),
        ("POST", [] | [PREDICT]) => call(pool, predict(Operation::Keywords), request).await,
        ("GET", [] | [PREDICT]) => Ok(ok(&json!({ "message": "still alive" }))),
        ("GET", ["ping" | "health"]) => Ok(whole(StatusCode::OK, JSON, "\n")),
        ("GET", ["version"]) => Ok(whole(StatusCode::OK, JSON, VERSION)),
        ("POST", ["invocations"]) if entrypoint(pool, "invocations").is_none() => {
            if !header(request.headers(), "content-type").starts_with("text/csv") {
                return call(pool, predict(Operation::Invocations), request).await;
            }
            let (head, csv) = request.into_parts();
            let cells = csv.into_cells(&pool.body_budget).await?;
            call(pool, predict(Operation::InvocationsCsv), RouteRequest::from_parts(head, cells)).await
        }
        ("GET", ["v1", "models"]) if pool.engine.is_some() || pool.has_embeddings => {
            let model =
                json!({ "id": pool.replica.config.service, "object": "model", "created": 0, "owned_by": "fnode" });
            Ok(ok(&json!({ "object": "list", "data": [model] })))
        }
        ("POST", ["v1", "embeddings"]) if pool.has_embeddings => {
            call(pool, BatchTarget { naming: 1, ..predict(Operation::Embeddings) }, request).await
        }
        ("POST", _) if OPENAI_PATHS.contains(&uri.path()) => match (&pool.engine, &pool.openai_hint) {
            (Some(engine), _) if engine.has_route(uri.path()) => {
                engine.respond(uri.path(), &request.body().bytes).await
            }
            (_, Some(hint)) => Err(HttpError::not_found(format!("this model does not answer {}; {hint}", uri.path()))),
            (_, None) => Err(crate::engine::not_started()),
        },
        ("POST", ["v1", _, ..]) => Err(HttpError::not_found(format!(
            "this model does not answer {}; start a server that does: fnode service start NAME -- COMMAND",
            uri.path()
        ))),
        (_, ["v2", rest @ ..]) => inference_route(pool, method.as_str(), rest, request).await,
        ("POST", [name]) => call_by_name(pool, name, request).await,
        ("GET", [name]) if entrypoint(pool, name).is_some() => {
            Err(HttpError::new(StatusCode::METHOD_NOT_ALLOWED, format!("call {name} with POST")))
        }
        _ => Err(no_route(&request)),
    }
}

fn no_route(request: &RouteRequest) -> HttpError {
    HttpError::not_found(format!("there is no route {} {}", request.method(), request.uri().path()))
}

fn preflight(request: &RouteRequest) -> ReplicaResponse {
    let mut response = ok(&json!({}));
    let headers = response.headers_mut();
    headers.insert(names::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, HEAD, POST, OPTIONS"));
    if let Some(wanted) = request.headers().get(names::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(names::ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
    }
    response
}

fn entrypoint(pool: &Pool, name: &str) -> Option<BatchTarget> {
    pool.sources.iter().enumerate().find_map(|(source, found)| {
        let entrypoint = found.entrypoints.iter().position(|entrypoint| entrypoint.name == name)?;
        Some(BatchTarget { operation: Operation::Keywords, source, entrypoint, naming: 2, is_check: false })
    })
}

fn source(pool: &Pool, name: &str, version: Option<&str>) -> Option<BatchTarget> {
    let has_version =
        |label: &str| version.is_none_or(|wanted| label.trim_start_matches('v') == wanted.trim_start_matches('v'));
    let source = pool.sources.iter().position(|source| source.name == name && has_version(&source.label))?;
    Some(BatchTarget { operation: Operation::Keywords, source, entrypoint: 0, naming: 0, is_check: false })
}

/// Finds what `/v2/models/NAME` means: a model, the service, or an entrypoint. A version is the label of a model, or
/// the number of the revision.
fn model(pool: &Pool, name: &str, version: Option<&str>) -> Result<BatchTarget, HttpError> {
    let config = &pool.replica.config;
    let is_revision = version.is_none_or(|version| version.parse() == Ok(config.revision));
    let service = || {
        let is_label = source(pool, &pool.sources[0].name, version).is_some_and(|target| target.source == 0);
        let first =
            BatchTarget { operation: Operation::Keywords, source: 0, entrypoint: 0, naming: 1, is_check: false };
        (name == config.service && (is_revision || is_label)).then_some(first)
    };
    // Gateways repeat inference requests, which these two must not be.
    let function = || entrypoint(pool, name).filter(|_| is_revision && ![EVALUATE, RETRAIN].contains(&name));
    source(pool, name, version).or_else(service).or_else(function).ok_or_else(|| {
        let version = version.map(|version| format!(" with version {version}")).unwrap_or_default();
        HttpError::not_found(format!("Model {name}{version} not found"))
    })
}

async fn call_by_name(pool: &Arc<Pool>, name: &str, request: RouteRequest) -> HttpResult {
    let target = entrypoint(pool, name).or_else(|| source(pool, name, None));
    let target = target.ok_or_else(|| unknown_name(pool, name))?;
    match name {
        EVALUATE if request.headers().contains_key(SHADOW_HEADER) => Ok(accepted()),
        EVALUATE => {
            let (call, _) = prepare(pool, target, request)?;
            if !call.payload.bytes.is_empty() && rows::fields(&call.payload.bytes).is_none() {
                return Err(HttpError::bad_request("the body must be a JSON object with the arguments"));
            }
            pool.run_in_background(call).map(|()| accepted())
        }
        // A gateway starts the retraining itself, with the rights of the caller.
        RETRAIN => Err(HttpError::new(StatusCode::FORBIDDEN, "only the gateway of a node starts a retraining")),
        _ => call(pool, target, request).await,
    }
}

fn unknown_name(pool: &Pool, name: &str) -> HttpError {
    if pool.sources.iter().any(|source| source.format == Format::Package) {
        return HttpError::not_found(format!("{name} not set in manifest"));
    }
    let remedy = r#"use /predict, with "outputs": ["predict_proba"] for another method, or see /v2/models"#;
    HttpError::not_found(format!("there is no model {name}; {remedy}"))
}

fn accepted() -> ReplicaResponse {
    response::json(StatusCode::ACCEPTED, &json!({}))
}

async fn inference_route(pool: &Arc<Pool>, method: &str, path: &[&str], request: RouteRequest) -> HttpResult {
    let (name, version, action) = match (method, path) {
        ("GET", []) => {
            let extensions = ["binary_tensor_data", "model_configuration", "model_repository", "generate"];
            return Ok(ok(&json!({ "name": "fnode", "version": VERSION, "extensions": extensions })));
        }
        ("GET", ["health", "live" | "ready"]) => return Ok(ok(&json!({ "live": true, "ready": true }))),
        ("GET", ["models"]) => {
            return Ok(ok(&json!({ "models": pool.sources.iter().map(|source| &source.name).collect::<Vec<_>>() })));
        }
        ("POST", ["repository", "index"]) => return Ok(index(pool, &request)),
        ("POST", ["repository", "models", name, action @ ("load" | "unload")]) => {
            let operation = if *action == "load" { Operation::Load } else { Operation::Unload };
            return call(pool, BatchTarget { operation, ..model(pool, name, None)? }, request).await;
        }
        (_, ["models", name, "versions", version, action @ ..]) => (*name, Some(*version), action),
        (_, ["models", name, action @ ..]) => (*name, None, action),
        _ => return Err(no_route(&request)),
    };
    let target = model(pool, name, version)?;
    let operation = match (method, action) {
        ("GET", []) => Operation::Metadata,
        ("GET", ["config"]) => Operation::Config,
        ("GET", ["ready"]) => {
            // Clients look only at the status.
            let is_ready = !lock(&pool.unloaded).contains(&target.source);
            let status = if is_ready { StatusCode::OK } else { StatusCode::BAD_REQUEST };
            return Ok(response::json(status, &json!({ "name": name, "ready": is_ready })));
        }
        ("POST", ["infer"]) => Operation::Infer,
        ("POST", ["infer_stream"]) => Operation::InferStream,
        ("POST", ["generate"]) => Operation::Generate,
        ("POST", ["generate_stream"]) => Operation::GenerateStream,
        _ => return Err(no_route(&request)),
    };
    call(pool, BatchTarget { operation, ..target }, request).await
}

/// Models are loaded on demand, so all are ready except those that a client has unloaded.
fn index(pool: &Pool, request: &RouteRequest) -> ReplicaResponse {
    let wants_ready = rows::fields(&request.body().bytes).and_then(|fields| Some(fields.get("ready")?.get() == "true"));
    let unloaded = lock(&pool.unloaded);
    let is_listed = |index: &usize| wants_ready != Some(true) || !unloaded.contains(index);
    let entries = pool.sources.iter().enumerate().filter(|(index, _)| is_listed(index)).map(|(index, source)| {
        let (state, reason) = if unloaded.contains(&index) { ("UNAVAILABLE", "unloaded") } else { ("READY", "") };
        json!({ "name": source.name, "version": source.label, "state": state, "reason": reason })
    });
    ok(&entries.collect::<Vec<_>>())
}

/// Checks the body, and counts its rows.
fn prepare(
    pool: &Pool,
    mut target: BatchTarget,
    request: RouteRequest,
) -> Result<(QueuedCall, oneshot::Receiver<Result<CallReply, HttpError>>), HttpError> {
    let (head, payload) = request.into_parts();
    if target.operation == Operation::Keywords && header(&head.headers, "content-type").starts_with("text/csv") {
        return Err(HttpError::bad_request("this route takes JSON; send text/csv to /invocations"));
    }
    let bytes = payload.bytes.as_slice();
    let json_bytes = match header(&head.headers, JSON_LENGTH_HEADER) {
        "" => bytes.len(),
        text => text.parse().ok().filter(|&length| length <= bytes.len()).ok_or_else(|| {
            HttpError::bad_request("Inference-Header-Content-Length must be the length of the JSON in the body")
        })?,
    };
    let (json, batch_rows) = (&bytes[..json_bytes], pool.batch_rows(target.source));
    // MLServer sends an ordinary inference request to the routes of Triton's text generation.
    let has_tensors = || rows::fields(json).is_some_and(|fields| fields.contains_key("inputs"));
    target.operation = match target.operation {
        Operation::Generate if has_tensors() => Operation::Infer,
        Operation::GenerateStream if has_tensors() => Operation::InferStream,
        operation => operation,
    };
    let rows = match target.operation {
        // The whole body is the only input.
        Operation::Infer if json.is_empty() && !bytes.is_empty() => 0,
        Operation::Infer => rows::of_tensors(json, bytes.len() - json_bytes)?,
        Operation::InferStream => rows::of_tensors(json, bytes.len() - json_bytes).map(|_| 0)?,
        Operation::Keywords | Operation::Invocations if batch_rows > 1 => rows::of_object(json),
        _ => 0,
    };
    let (reply, receiver) = oneshot::channel();
    let rows = if batch_rows > 1 { rows } else { 0 };
    Ok((QueuedCall { target, payload, json_bytes, rows, batch_rows, reply }, receiver))
}

/// The response to a call that needs no weights, such as an invalid one. An engine may take minutes to start again.
async fn answer_beside_engine(pool: &Pool, engine: &InferenceEngine, call: &QueuedCall) -> Option<ReplicaResponse> {
    let turn = engine.current_turn().await;
    turn.as_ref()?;
    let (mut payload, (reply, receiver)) = (Payload::default(), oneshot::channel());
    payload.bytes.clone_from(&call.payload.bytes);
    let target = BatchTarget { is_check: true, ..call.target };
    pool.queue.push(QueuedCall { target, payload, json_bytes: call.json_bytes, rows: 0, batch_rows: 0, reply });
    let Ok(Ok(CallReply::Whole { status, body, .. })) = receiver.await else { return None };
    let status = StatusCode::from_u16(status).ok().filter(|&status| status != StatusCode::CONTINUE)?;
    Some(whole(status, JSON, body))
}

async fn call(pool: &Pool, target: BatchTarget, request: RouteRequest) -> HttpResult {
    let accepted_encoding = request.headers().get(names::ACCEPT_ENCODING).cloned();
    let (call, reply) = prepare(pool, target, request)?;
    if target.operation == Operation::Unload {
        lock(&pool.unloaded).insert(target.source);
    } else {
        lock(&pool.unloaded).remove(&target.source);
    }
    let unloads_first = target.operation == Operation::Unload && target.source == 0;
    let _turn = match pool.engine.as_ref().filter(|engine| engine.plan.is_exclusive || unloads_first) {
        Some(engine) => {
            if !unloads_first && let Some(response) = answer_beside_engine(pool, engine, &call).await {
                return Ok(response);
            }
            Some(engine.turn(false).await?)
        }
        None => None,
    };
    pool.queue.push(call);
    let reply = reply.await.map_err(|_| HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, "the replica has failed"))?;
    match reply? {
        CallReply::Whole { status, json_bytes, body } => {
            let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            let accepted = accepted_encoding.as_ref().and_then(|value| value.to_str().ok()).unwrap_or_default();
            let packed = if status.is_success() { body::compress(&body, accepted).await } else { None };
            let (encoding, body) = packed.map_or((None, body), |(encoding, packed)| (Some(encoding), packed));
            let Some(body) = body::hold(body, &pool.response_budget) else {
                // An `HttpError` would tell the gateway that the request was not executed.
                let error = "the request was executed, but too many large responses are unread; try again later";
                return Ok(response::json(StatusCode::TOO_MANY_REQUESTS, &json!({ "error": error })));
            };
            let mut response = whole(status, if json_bytes == 0 { JSON } else { "application/octet-stream" }, body);
            if json_bytes > 0 {
                response.headers_mut().insert(JSON_LENGTH_HEADER, HeaderValue::from(json_bytes));
            }
            if let Some(encoding) = encoding {
                response.headers_mut().insert(names::CONTENT_ENCODING, HeaderValue::from_static(encoding));
            }
            Ok(response)
        }
        CallReply::Stream(mut pieces) => {
            let frame = |piece| Ok::<_, std::io::Error>(hyper::body::Frame::data(piece));
            let frames =
                futures::stream::poll_fn(move |context| pieces.poll_recv(context).map(|piece| piece.map(frame)));
            let mut response = ReplicaResponse::new(StreamBody::new(frames).boxed_unsync());
            let headers = response.headers_mut();
            headers.insert(names::CONTENT_TYPE, HeaderValue::from_static("text/event-stream; charset=utf-8"));
            headers.insert(names::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
            Ok(response)
        }
    }
}
