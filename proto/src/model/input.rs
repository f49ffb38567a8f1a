//! The files that a job gets besides its bundle: versions of datasets and models, and the outputs of other jobs.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{ContentId, GroupId};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AssetKind {
    #[default]
    Dataset,
    Model,
}

impl AssetKind {
    pub const ALL: [Self; 2] = [Self::Dataset, Self::Model];

    /// The collection with an `Asset` for each name. It is also the directory in which jobs find their inputs.
    #[must_use]
    pub fn plural(self) -> &'static str {
        match self {
            Self::Dataset => "datasets",
            Self::Model => "models",
        }
    }
}

impl fmt::Display for AssetKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.plural().trim_end_matches('s'))
    }
}

/// A version that a job gets as files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Input {
    pub kind: AssetKind,
    /// The key of [its series](crate::version::series).
    pub name: String,
    /// The label at the time of the submission.
    pub label: String,
    #[serde(with = "as_text")]
    pub manifest: ContentId,
    /// A `Pattern`. Empty: all files.
    pub pattern: String,
    /// Path in the job's directory.
    pub path: String,
}

/// Writes a hash as hexadecimal digits, because jobs read it.
pub(crate) mod as_text {
    use serde::{Deserialize as _, Deserializer, Serializer};

    use crate::ContentId;

    pub(crate) fn serialize<S: Serializer>(id: &ContentId, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ContentId, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The outputs of a step or a job that another one gets as files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepInput {
    pub step: String,
    /// Path in the job's directory.
    pub path: String,
    /// A `Pattern`. Empty: all files.
    pub pattern: String,
}

/// What the worker does before it starts a step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Plan {
    pub inputs: Vec<(GroupId, StepInput)>,
    /// The job with the metric, and the text of the `Condition`.
    pub condition: Option<(GroupId, String)>,
    /// Whether all these jobs have ended when the step starts.
    pub follows_all: bool,
}
