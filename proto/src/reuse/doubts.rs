//! A result that may depend on something unseen is not reused, unless the user of the new job has declared what answers
//! that doubt. This file also says which requests to the cluster raise one.

use super::trace::TraceSummary;
use super::untraced::doubt;
use crate::GroupSpec;
use crate::history::record::JobRecord;
use crate::model::fields::ASKED_CLUSTER;

const LIFETIME: &str = "--cache-ttl says how long such a result holds";
pub const DECLARE: &str = "--files says which files count, or --cache-ttl how long a result holds";

/// What the user of a job has said about its inputs.
#[derive(Clone, Copy, Debug)]
pub struct Declarations {
    /// No result is older, and within this time all that is not compared counts as unchanged.
    pub ttl_s: Option<u64>,
    /// Its submitted files, its datasets and its variables are all that it needs.
    pub has_inputs: bool,
}

impl Declarations {
    #[must_use]
    pub fn of(spec: &GroupSpec, ttl_s: Option<u64>, is_untraced: bool) -> Self {
        let names_files = spec.options.files.iter().flatten().any(|pattern| !pattern.starts_with('!'));
        Self { ttl_s, has_inputs: is_untraced || names_files }
    }

    #[must_use]
    pub fn allow_untraced(self) -> bool {
        self.has_inputs || self.ttl_s.is_some()
    }

    /// Why the result of a completed job is not reused. It continues a sentence about that job. `named_outside` is an
    /// input outside of its directory that the new job names.
    #[must_use]
    pub fn doubt_about(self, record: &JobRecord, age_ms: u64, named_outside: Option<String>) -> Option<String> {
        if let Some(ttl_s) = self.ttl_s {
            return (age_ms > ttl_s.saturating_mul(1_000)).then(|| "is older than --cache-ttl allows".to_owned());
        }
        let trace = TraceSummary::of(record);
        if let Some(whom) = trace.as_ref().and_then(|trace| trace.network.as_ref()) {
            return Some(format!("has used the network ({whom}); {LIFETIME}"));
        }
        if let Ok(Some(what)) = record.fields.get(&ASKED_CLUSTER) {
            return Some(format!("{what}; {LIFETIME}"));
        }
        if trace.is_some_and(|trace| trace.doubt.is_none()) {
            return None;
        }
        let cause = doubt(record).map(|why| format!(" (it {why})")).unwrap_or_default();
        match named_outside {
            Some(input) => {
                Some(format!("has no complete trace{cause}, so a change of {input} would go unnoticed; {LIFETIME}"))
            }
            None => (!self.has_inputs).then(|| format!("has no complete trace{cause}; {DECLARE}")),
        }
    }
}

/// What a request of a job to the cluster means for its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestEffect {
    /// It is about the job itself, or about what its key has.
    Harmless,
    /// The answer may be another one later. The text names the subject.
    Reads(String),
    /// A hit would not repeat it.
    Changes(String),
    /// It is about a dataset or a model that the key lacks.
    UsesVersions,
}

impl RequestEffect {
    /// `own_id` is that of the job's group. `is_input` says whether a reference has the hash of one of its inputs.
    #[must_use]
    pub fn of(method: &str, path: &str, own_id: &str, is_input: impl Fn(&str) -> bool) -> Self {
        let prefix_parts = if path.starts_with("/api/v2beta/") { 3 } else { 4 };
        let parts = Vec::from_iter(path.split('/').skip(prefix_parts));
        let is_reading = matches!(method, "GET" | "HEAD") || parts.last().is_some_and(|it| it.starts_with("search"));
        let area = parts.first().map_or("other parts", |area| area);
        match parts[..] {
            ["jobs", id, ..] if id.starts_with(own_id) && !path.ends_with("/parts") => Self::Harmless,
            ["datasets" | "models", reference, ..] if is_input(reference) && matches!(method, "GET" | "POST") => {
                Self::Harmless
            }
            ["datasets" | "models" | "registered-models" | "model-versions", ..] => Self::UsesVersions,
            [.., "search"] | ["comparison" | "curves", ..] => Self::Reads(area.to_owned()),
            // These routes of MLflow name a run, and the server notices if it is not the job's own.
            ["runs" | "metrics", _] | ["server-info"] | ["whoami"] => Self::Harmless,
            // A hash decides what these give. An upload has an effect only through a later request.
            ["blobs" | "blob-reads" | "bundles" | "shells", ..] => Self::Harmless,
            ["experiments", "create" | "get" | "get-by-name"] => Self::Harmless,
            ["artifacts" | "logged-models" | "mpu" | "traces", ..] if !is_reading => Self::Harmless,
            _ if is_reading => Self::Reads(area.to_owned()),
            _ => Self::Changes(area.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_that_no_rule_knows_is_a_doubt() {
        let reads = |area: &str| RequestEffect::Reads(area.to_owned());
        for (method, path, expected) in [
            ("POST", "/api/2.0/mlflow/runs/log-batch", RequestEffect::Harmless),
            ("POST", "/api/2.0/mlflow/experiments/search", reads("experiments")),
            ("GET", "/api/2.0/mlflow-artifacts/artifacts/0/a/b", reads("artifacts")),
            ("PATCH", "/api/fnode/v1/jobs/own/marks", RequestEffect::Harmless),
            ("GET", "/api/fnode/v1/jobs/other", reads("jobs")),
            ("GET", "/api/fnode/v1/future", reads("future")),
            ("POST", "/api/fnode/v1/future", RequestEffect::Changes("future".to_owned())),
        ] {
            assert_eq!(RequestEffect::of(method, path, "own", |_| false), expected, "{method} {path}");
        }
    }
}
