//! The table of results: one row for each configuration, with the means over its seeds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::search::ColumnSummary;

/// `POST /results`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ResultsRequest {
    /// Only experiments of this project. Empty: all.
    pub project: String,
    /// Only those that match this condition, as in `POST /search`.
    pub filter: String,
    /// Names such as `loss` or `min:loss`. Empty: all with numbers, apart from speeds and counters.
    pub metrics: Vec<String>,
    /// For example `max:val_acc`. Each metric then has its value at the step of that extreme.
    pub at: String,
    /// Further settings to average over, such as `fold` or `file:logs/*`.
    pub over: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ResultsTable {
    /// The settings that differ, such as `param:lr`, `file:model.py`, `dataset:images`, `env:MODE` or `package:torch`.
    pub settings: Vec<String>,
    pub metrics: Vec<String>,
    /// For the metrics with a declared goal: 1 if high values are better, and -1 for low ones.
    pub goals: BTreeMap<String, i8>,
    /// In the order of their first runs.
    pub rows: Vec<ResultsRow>,
    /// The settings that the means go over.
    pub over: Vec<String>,
    /// The number of matching experiments that are in no mean, by the reason.
    pub left_out: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ResultsRow {
    /// One value for each of the table's settings. The contents of a file are numbered, as `v1`, `v2` and so on.
    pub settings: Vec<Value>,
    /// The ids of the experiments that count.
    pub jobs: Vec<String>,
    /// A metric without a finite number is left out.
    pub metrics: BTreeMap<String, ColumnSummary>,
}

impl ResultsTable {
    /// The titles of the settings. A parameter needs no kind, unless that tells it from another column.
    #[must_use]
    pub fn titles(&self) -> Vec<&str> {
        let is_free =
            |name: &&str| *name != "n" && !self.settings.iter().chain(&self.metrics).any(|other| other == name);
        self.settings.iter().map(|name| name.strip_prefix("param:").filter(is_free).unwrap_or(name)).collect()
    }
}
