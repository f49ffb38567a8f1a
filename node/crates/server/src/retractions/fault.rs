//! The place where a user has found a fault, and the test whether a job has it itself.

use std::collections::{BTreeMap, BTreeSet};

use api::error::ErrorBody;
use api::retraction::FaultQuery;
use daemon::{NodeError, NodeHandle};
use proto::model::blob::FileKind;
use proto::results::is_same_file;
use proto::{ContentId, GroupId, JobId, ManifestFile, Member};

use crate::auth::blocking::blocking;
use crate::error::ApiError;
use crate::lookup::parts::rounds;
use crate::lookup::{job_id, job_records};

/// Maximum size of a file in which a text is searched.
const SEARCHED_MAX: u64 = 256 << 20;

pub(super) struct FaultSource {
    /// Empty: all.
    pub(super) project: String,
    pub(super) kind: FaultKind,
}

pub(super) enum FaultKind {
    /// The versions of a path that contain a text, with the answers so far.
    Text {
        path: String,
        text: String,
        answers: BTreeMap<ContentId, bool>,
    },
    Content {
        path: String,
        content: ContentId,
    },
    /// A job, or all jobs of an array or of the rounds of a sweep.
    Jobs {
        groups: BTreeSet<GroupId>,
        member: Member,
    },
    Version(ContentId),
    /// The jobs that were retracted for this reason, or for any if it is empty.
    Retracted(String),
}

impl FaultSource {
    pub(super) async fn of(node: &NodeHandle, query: FaultQuery) -> Result<Self, ApiError> {
        let FaultQuery { path, containing: text, content, job, dataset, retracted, project } = query;
        let is_given = [&path, &text, &content, &job, &dataset].map(|it| !it.is_empty());
        let kind = match (is_given, retracted) {
            ([true, true, false, false, false], None) => FaultKind::Text { path, text, answers: BTreeMap::new() },
            ([true, false, true, false, false], None) => {
                let invalid =
                    |_| ErrorBody::bad_input(format!("{content:?} is not a content id"), "give 64 hex digits");
                FaultKind::Content { path, content: content.parse().map_err(invalid)? }
            }
            ([false, false, false, true, false], None) => {
                let id = job_id(node, &job).await?;
                job_records(node, id).await?;
                let groups = rounds(node, id)?.into_iter().map(|(round, _)| round.group).collect();
                FaultKind::Jobs { groups, member: id.member }
            }
            ([false, false, false, false, true], None) => {
                FaultKind::Version(crate::versions::describe::content_of_dataset(node, &dataset).await?)
            }
            ([false, false, false, false, false], Some(why)) => FaultKind::Retracted(why),
            _ => {
                let hint = "give a path with containing or content, or a job, or a dataset, or retracted";
                return Err(ErrorBody::bad_input("the request must name one fault", hint).into());
            }
        };
        Ok(Self { project, kind })
    }

    pub(super) fn is_in_files(&self) -> bool {
        matches!(self.kind, FaultKind::Text { .. } | FaultKind::Content { .. })
    }

    pub(super) fn names(&self, id: JobId) -> bool {
        matches!(&self.kind, FaultKind::Jobs { groups, member } if groups.contains(&id.group) && [Member::Only, id.member].contains(member))
    }

    pub(super) async fn is_in(&mut self, node: &NodeHandle, file: &ManifestFile) -> Result<bool, NodeError> {
        let FileKind::File { content: id, size, .. } = file.kind else { return Ok(false) };
        match &mut self.kind {
            FaultKind::Content { path, content } => Ok(id == *content && is_same_file(size, &file.path, path)),
            FaultKind::Text { path, text, answers }
                if file
                    .path
                    .strip_suffix(path.as_str())
                    .is_some_and(|above| above.is_empty() || above.ends_with('/')) =>
            {
                if let Some(&answer) = answers.get(&id) {
                    return Ok(answer);
                } else if size > SEARCHED_MAX {
                    return Err(NodeError::Invalid(format!("{} is too large to search for a text", file.path)));
                }
                node.replication().fetch_blobs(&[(id, size)], |_| {}).await?;
                let (node, text) = (node.clone(), text.clone());
                let search = move || {
                    let bytes = node.blobs().read_small(id, size)?;
                    Ok::<_, NodeError>(String::from_utf8_lossy(&bytes).replace("\r\n", "\n").contains(&text))
                };
                let answer = blocking(search).await.map_err(|ApiError(error)| NodeError::Invalid(error.message))?;
                answers.insert(id, answer);
                Ok(answer)
            }
            _ => Ok(false),
        }
    }
}
