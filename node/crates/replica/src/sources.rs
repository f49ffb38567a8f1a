//! Finds out what a replica serves: a package of Foundations, MLflow models, directories of `save_pretrained` or model
//! files. The texts of errors in a manifest are those of Foundations.

use std::path::{Path, PathBuf};

use api::replica::{ReplicaConfig, ReplicaKind, ServedModel};
use serde::Serialize;
use serde_json::Value;

use crate::ReplicaError;

const MANIFEST: &str = "foundations_package_manifest.yaml";
const MLFLOW_MODEL: &str = "MLmodel";
/// Maximum size of a manifest.
const YAML_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of entries of a directory that are examined.
const ENTRIES_MAX: usize = 10_000;
/// The name of the entrypoint that every source has. It is the first one.
pub(crate) const PREDICT: &str = "predict";

/// A model or a package. Workers get it as JSON.
#[derive(Serialize)]
pub(crate) struct ModelSource {
    pub(crate) name: String,
    pub(crate) label: String,
    path: PathBuf,
    pub(crate) format: Format,
    pub(crate) entrypoints: Vec<Entrypoint>,
    /// The content of `MLmodel`.
    mlmodel: Value,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Format {
    Package,
    Mlflow,
    Pretrained,
    Adapter,
    Gguf,
    Pickle,
    Onnx,
    Torch,
    Xgboost,
}

#[derive(Default, Serialize)]
pub(crate) struct Entrypoint {
    pub(crate) name: String,
    module: String,
    function: String,
}

pub(crate) fn find(config: &ReplicaConfig) -> Result<Vec<ModelSource>, ReplicaError> {
    let here = std::env::current_dir()?;
    let written: Vec<PathBuf> = config.written.iter().map(|path| here.join(path)).collect();
    let models = match &config.kind {
        ReplicaKind::Models(models) if !models.is_empty() => models,
        _ => {
            let found = candidates(&here, &written);
            if found.is_empty() {
                return Err(ReplicaError::Load(format!("Manifest file, {MANIFEST} not found!")));
            }
            let (format, path) = choose(found).map_err(|why| ReplicaError::Load(format!("the directory: {why}")))?;
            let model = ServedModel { name: config.service.clone(), ..ServedModel::default() };
            return Ok(vec![read(&model, format, path)?]);
        }
    };
    let mut sources = Vec::new();
    for model in models {
        let wrong = |why| ReplicaError::Load(format!("model {}: {why}", model.name));
        let (format, path) = choose(candidates(&here.join(&model.path), &written)).map_err(wrong)?;
        sources.push(read(model, format, path)?);
    }
    if sources.iter().filter(|source| source.format == Format::Package).count() > 1 {
        let message = "two packages cannot share a replica, because their modules would mix; start a service for each";
        return Err(ReplicaError::Load(message.to_owned()));
    }
    Ok(sources)
}

/// The models in `top`, or at most two directories below it. If a job has `written` some, only these count, at any depth.
fn candidates(top: &Path, written: &[PathBuf]) -> Vec<(Format, PathBuf)> {
    let mut all = Vec::new();
    collect(top, 2, &mut all);
    let written: Vec<&PathBuf> = written.iter().filter(|path| path.starts_with(top)).collect();
    let is_own = |(format, path): &(Format, PathBuf)| {
        *format == Format::Package || written.iter().any(|file| file.starts_with(path))
    };
    let mut own: Vec<_> = all.iter().filter(|it| is_own(it)).cloned().collect();
    if own.is_empty() {
        for directory in written.iter().filter_map(|path| path.parent()).filter(|path| path.starts_with(top)) {
            collect(directory, 1, &mut own);
        }
        own.retain(is_own);
        own.sort_by(|one, other| one.1.cmp(&other.1));
        own.dedup();
    }
    if own.is_empty() { all } else { own }
}

/// The one model that is meant.
fn choose(mut found: Vec<(Format, PathBuf)>) -> Result<(Format, PathBuf), String> {
    // Directories often have JSON files and pickled helpers beside the model.
    let is_named_model = |path: &Path| path.file_stem().is_some_and(|stem| stem == "model");
    let rank = |(format, path): &(Format, PathBuf)| {
        let is_json = path.extension().is_some_and(|extension| extension == "json");
        let is_checkpoint = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"checkpoint-"));
        let is_pretrained = *format == Format::Pretrained;
        let is_adapter = *format == Format::Adapter;
        let is_late = is_adapter || *format == Format::Gguf;
        let order = [
            *format == Format::Package,
            *format == Format::Mlflow,
            !is_pretrained && !is_late && is_named_model(path),
            is_pretrained && !is_checkpoint,
            is_pretrained,
            is_adapter && !is_checkpoint,
            is_adapter,
            !is_late,
            is_named_model(path),
        ];
        (std::cmp::Reverse(order), is_json)
    };
    let best = found.iter().map(rank).min();
    found.retain(|candidate| Some(rank(candidate)) == best);
    found.sort_by(|a, b| a.1.cmp(&b.1));
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    match found.as_slice() {
        [one] => Ok(one.clone()),
        [] => Err(format!("it has no {MANIFEST}, no {MLFLOW_MODEL}, and no model file (.pkl, .onnx, .pt, .ubj, …)")),
        [(_, a), (_, b), ..] => Err(format!("it has both {} and {}; keep one, or add a {MANIFEST}", name(a), name(b))),
    }
}

fn collect(path: &Path, depth: u32, found: &mut Vec<(Format, PathBuf)>) {
    let format = if path.join(MANIFEST).is_file() {
        Some(Format::Package)
    } else if path.join(MLFLOW_MODEL).is_file() {
        Some(Format::Mlflow)
    } else if is_pretrained(path) {
        Some(Format::Pretrained)
    } else if path.is_file() {
        format_of_file(path)
    } else {
        None
    };
    // The search goes on below an adapter, because the merged model may be there.
    let is_in_adapter = found.iter().any(|(format, above)| *format == Format::Adapter && path.starts_with(above));
    if format.is_none() && !is_in_adapter && path.join(api::replica::ADAPTER_CONFIG).is_file() {
        found.push((Format::Adapter, path.to_owned()));
    }
    if let Some(format) = format {
        found.push((format, path.to_owned()));
    } else if let (Ok(entries), Some(depth)) = (std::fs::read_dir(path), depth.checked_sub(1)) {
        for entry in entries.take(ENTRIES_MAX).flatten() {
            if !entry.file_name().as_encoded_bytes().starts_with(b".") {
                collect(&entry.path(), depth, found);
            }
        }
    }
}

/// An export to ONNX beside the weights wins, like any other file called `model.*`.
fn is_pretrained(path: &Path) -> bool {
    let has = |name: &str| path.join(name).is_file();
    has("config.json") && api::replica::PRETRAINED_WEIGHTS.into_iter().any(has) && !has("model.onnx")
}

fn format_of_file(path: &Path) -> Option<Format> {
    use std::io::Read as _;
    match path.extension()?.to_str()? {
        "pkl" | "pickle" | "joblib" | "sav" | "skops" => Some(Format::Pickle),
        "onnx" => Some(Format::Onnx),
        "pt" | "pth" | "pt2" | "torchscript" => Some(Format::Torch),
        "ubj" | "xgb" | "bst" => Some(Format::Xgboost),
        "gguf" => {
            // llama.cpp finds the later parts of a model itself. A projector for images is no model.
            let name = path.file_name()?.to_str()?;
            let is_later_part = name.contains("-of-0") && !name.contains("-00001-of-");
            (!is_later_part && !name.contains("mmproj")).then_some(Format::Gguf)
        }
        "json" => {
            let mut start = String::new();
            std::fs::File::open(path).ok()?.take(32).read_to_string(&mut start).ok()?;
            start.contains("\"learner\"").then_some(Format::Xgboost)
        }
        _ => None,
    }
}

fn read(model: &ServedModel, format: Format, path: PathBuf) -> Result<ModelSource, ReplicaError> {
    let yaml = |name: &str, invalid: &str| {
        let file = path.join(name);
        let is_small = file.metadata().is_ok_and(|metadata| metadata.len() <= YAML_BYTES_MAX);
        let bytes = is_small.then(|| std::fs::read(&file).ok()).flatten();
        let bytes = bytes.ok_or_else(|| ReplicaError::Load(invalid.to_owned()))?;
        yaml::parse_to_json(&bytes, name).map_err(|error| ReplicaError::Load(format!("{invalid} ({error})")))
    };
    let predict = || vec![Entrypoint { name: PREDICT.to_owned(), ..Entrypoint::default() }];
    let (entrypoints, mlmodel) = match format {
        Format::Package => (entrypoints(&yaml(MANIFEST, api::replica::INVALID_MANIFEST)?)?, Value::Null),
        Format::Mlflow => (predict(), yaml(MLFLOW_MODEL, "the file MLmodel is not valid YAML; save the model again")?),
        _ => (predict(), Value::Null),
    };
    Ok(ModelSource { name: model.name.clone(), label: model.label.clone(), path, format, entrypoints, mlmodel })
}

fn entrypoints(manifest: &Value) -> Result<Vec<Entrypoint>, ReplicaError> {
    let missing = |what: &str| ReplicaError::Load(format!("{what} missing from manifest file!"));
    let section = manifest.get("entrypoints").ok_or_else(|| missing("Entrypoints section"))?;
    let section = section.as_object().filter(|section| section.contains_key(PREDICT));
    let mut all = Vec::new();
    for (name, entry) in section.ok_or_else(|| missing("Prediction entrypoint"))? {
        let title = if name == PREDICT { "Prediction" } else { name };
        let text =
            |key: &str| entry[key].as_str().map(str::to_owned).ok_or_else(|| missing(&format!("{title} {key} name")));
        all.push(Entrypoint { name: name.clone(), module: text("module")?, function: text("function")? });
    }
    all.sort_by_key(|entrypoint| entrypoint.name != PREDICT);
    Ok(all)
}
