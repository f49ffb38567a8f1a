//! The record of a job's code and environment, which exists for every job.

use proto::ContentId;
use proto::model::job::{CHECKOUT_TEXT_MAX, Checkout, Diff};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::error::ErrorBody;
use crate::runtime_info::RuntimeInfo;

/// Maximum length of a commit id: SHA-1 has 40 hex digits, SHA-256 has 64.
const COMMIT_MAX: usize = 64;

/// The git checkout that a job was submitted from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckoutInfo {
    /// Id of the commit, in hex.
    pub commit: String,
    /// Name of the branch. Empty if no branch is checked out.
    #[serde(default)]
    pub branch: String,
    /// URL of the remote `origin`, without user and password. Empty if there is none.
    #[serde(default)]
    pub remote: String,
    /// Author of new commits, such as `Ada <ada@example.org>`.
    #[serde(default)]
    pub author: String,
    /// Whether the directory has uncommitted changes or new files.
    #[serde(default)]
    pub is_dirty: bool,
    /// Uncommitted changes. `GET /jobs/{id}/diff` returns their text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diff: Option<DiffInfo>,
}

/// Uncommitted changes, in the format of `git diff`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DiffInfo {
    /// Content id of the file with the changes in the bundle. Empty if the script logged the changes itself.
    pub content: String,
    /// Size in bytes.
    pub size: u64,
    /// Whether changes are missing because they were too large. The first lines of the diff may name their files.
    #[serde(default)]
    pub is_cut: bool,
}

/// Code and environment of a job. Lists contain it if the query has `record=1`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RecordInfo {
    /// The git checkout that the job was submitted from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkout: Option<CheckoutInfo>,
    /// Machine, GPUs and packages of the attempt that decided the result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runtime_info: Option<RuntimeInfo>,
    /// Used CPU time, in milliseconds.
    pub cpu_ms: u64,
    /// Largest resident set size, in bytes.
    pub memory_max_bytes: u64,
    /// Parameters from the submission, as JSON text. Empty: none.
    pub params_json: String,
    /// Content id of the bundle's manifest. Empty if there is no bundle.
    pub bundle: String,
    /// Note that a user wrote.
    pub note: String,
    /// The labels of the versions that it was given, by names such as `dataset.images`.
    #[serde(skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub versions: std::collections::BTreeMap<String, String>,
    /// Id of the job that it resumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resumes: Option<String>,
}

impl CheckoutInfo {
    /// Converts the checkout to the type that is stored in the log.
    ///
    /// # Errors
    /// A field has a value that git cannot have returned.
    pub fn to_spec(&self) -> Result<Checkout, ErrorBody> {
        let refuse = |what: &str| Err(ErrorBody::bad_input(format!("the checkout's {what}"), "leave out the checkout"));
        let is_hex = self.commit.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_hex || !(4..=COMMIT_MAX).contains(&self.commit.len()) {
            return refuse("commit is not a hash");
        }
        for text in [&self.branch, &self.remote, &self.author] {
            if text.len() > CHECKOUT_TEXT_MAX || text.chars().any(char::is_control) {
                return refuse("texts are too long, or hold control characters");
            }
        }
        let diff = match &self.diff {
            None => None,
            Some(diff) => match diff.content.parse::<ContentId>() {
                Ok(content) => Some(Diff { content, size: diff.size, is_cut: diff.is_cut }),
                Err(_) => return refuse("diff has no valid content id"),
            },
        };
        Ok(Checkout {
            commit: self.commit.clone(),
            branch: self.branch.clone(),
            remote: self.remote.clone(),
            author: self.author.clone(),
            is_dirty: self.is_dirty,
            diff,
        })
    }

    /// The checkout that a script logged itself. This is the case for scripts that were not started by `fnode`.
    #[must_use]
    pub fn of_record(record: &Value) -> Option<Self> {
        let text = |name: &str| record.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
        let commit = text("git_commit");
        let diff = record_diff(record);
        (!commit.is_empty()).then(|| Self {
            commit,
            branch: text("git_branch"),
            remote: text("git_remote"),
            author: String::new(),
            is_dirty: !diff.is_empty(),
            diff: (!diff.is_empty()).then(|| DiffInfo {
                content: String::new(),
                size: diff.len() as u64,
                is_cut: record.get("git_diff_truncated") == Some(&Value::Bool(true)),
            }),
        })
    }
}

/// The uncommitted changes that a script logged. Empty if there are none.
#[must_use]
pub fn record_diff(record: &Value) -> &str {
    record.get("git_diff").and_then(Value::as_str).unwrap_or_default()
}

impl From<&Checkout> for CheckoutInfo {
    fn from(checkout: &Checkout) -> Self {
        let diff = |diff: Diff| DiffInfo { content: diff.content.to_string(), size: diff.size, is_cut: diff.is_cut };
        Self {
            commit: checkout.commit.clone(),
            branch: checkout.branch.clone(),
            remote: checkout.remote.clone(),
            author: checkout.author.clone(),
            is_dirty: checkout.is_dirty,
            diff: checkout.diff.map(diff),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkout_with_impossible_values_is_refused() {
        let good = CheckoutInfo { commit: "8f3c1e".to_owned(), branch: "main".to_owned(), ..CheckoutInfo::default() };
        assert_eq!(CheckoutInfo::from(&good.to_spec().unwrap()), good);
        let diff = |content: &str| Some(DiffInfo { content: content.to_owned(), ..DiffInfo::default() });
        for bad in [
            CheckoutInfo { commit: "main".to_owned(), ..good.clone() },
            CheckoutInfo { commit: String::new(), ..good.clone() },
            CheckoutInfo { branch: "a\nb".to_owned(), ..good.clone() },
            CheckoutInfo { remote: "x".repeat(CHECKOUT_TEXT_MAX + 1), ..good.clone() },
            CheckoutInfo { diff: diff("7"), ..good.clone() },
        ] {
            assert!(bad.to_spec().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn the_checkout_is_read_from_the_record_of_a_script() {
        let record = serde_json::json!({"git_commit": "8f3c", "git_branch": "main", "git_diff": "+1", "argv": []});
        let checkout = CheckoutInfo::of_record(&record).unwrap();
        assert_eq!((checkout.branch.as_str(), checkout.is_dirty, checkout.diff.unwrap().size), ("main", true, 2));
        assert_eq!(CheckoutInfo::of_record(&serde_json::json!({"argv": []})), None);
    }
}
