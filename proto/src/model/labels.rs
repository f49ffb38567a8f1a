//! The labels that fnode sets itself, and those that users see.

use std::collections::BTreeMap;

use crate::model::gpus::is_gpu_key;
use crate::model::protocol::LABEL_PREFIX;
use crate::model::temporary_labels::is_temporary_key;

/// The label of nodes that have micromamba or conda.
pub const CONDA_LABEL: &str = "fnode.tool/conda";
/// The label of nodes that can mount a directory, or that name a file system of the lab.
pub const SHARING_LABEL: &str = "fnode.tool/shared-directory";

/// The labels that users see: all but those of the protocol, tools, GPUs and temporary nodes.
#[must_use]
pub fn user_labels(labels: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let shown = labels.iter().filter(|(key, _)| !is_internal(key));
    shown.map(|(key, value)| (key.clone(), value.clone())).collect()
}

fn is_internal(key: &str) -> bool {
    key.starts_with(LABEL_PREFIX)
        || [CONDA_LABEL, SHARING_LABEL].contains(&key)
        || is_gpu_key(key)
        || is_temporary_key(key)
}
