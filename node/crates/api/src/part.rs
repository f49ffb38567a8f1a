//! Parts of jobs. A running job submits them. A part has its own command and inherits everything else from the job.

use std::collections::BTreeMap;

use proto::model::job::{GroupSpec, IndexRanges};
use proto::{ByteSize, CacheKey, JobId, NodeId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::ErrorBody;
use super::submit::{SPEC_BYTES_MAX, check_command, check_text, check_variable};

/// Maximum number of cached results that a part may name in `reads`.
pub const READS_MAX: usize = 16;

/// `POST /jobs/{id}/parts`. A running job submits a part of itself. The part inherits the directory, the environment,
/// the variables, the secrets and the requirements of the job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PartRequest {
    /// Name of the part. The job can use it to find the part again.
    pub name: String,
    /// Program and arguments. At least the program is required.
    pub command: Vec<String>,
    /// Additional environment variables.
    pub env: BTreeMap<String, String>,
    /// An answer of `POST /shells`. The variables that it `replaces` get their values from there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shell: Option<crate::submit::shell::ShellInfo>,
    /// Keys of cached results that the part will read, the largest first. Nodes that have them are preferred.
    pub reads: Vec<String>,
}

impl PartRequest {
    /// The specification of a part of the job `parent`, which has the specification `spec`.
    ///
    /// # Errors
    /// The first problem of the request, with a hint.
    pub fn to_spec(
        &self,
        parent: JobId,
        spec: &GroupSpec,
        near: BTreeMap<NodeId, ByteSize>,
    ) -> Result<GroupSpec, ErrorBody> {
        check_command(&self.command)?;
        check_text("the part's name", &self.name)?;
        for key in self.env.keys() {
            check_variable(key)?;
        }
        let mut part = GroupSpec {
            name: self.name.clone(),
            command: self.command.clone(),
            array: IndexRanges::default(),
            after: Vec::new(),
            // The job that submitted a part decides whether to retry it.
            retries: 0,
            parent: Some(parent),
            near,
            ..spec.clone()
        };
        proto::sweep::trial::detach(&mut part);
        part.edit_options(|it| (it.checkpoint, it.checkpoint_paths, it.warning, it.resume) = (None, None, None, None));
        part.edit_options(|options| (options.array_limit, options.nodes, options.hang_s) = (None, None, None));
        part.edit_options(|options| (options.processes, options.engine, options.shared_directory) = (None, None, None));
        part.edit_options(|options| (options.cache, options.cache_trust) = (None, None));
        if let Some(shell) = &self.shell {
            part.env.retain(|name, _| !shell.replaces.contains(name));
            part.edit_options(|options| options.shell.get_or_insert_default().push(shell.into()));
        }
        part.env.extend(self.env.clone());
        let bytes: usize = part.variables().iter().map(|(key, value)| key.len() + value.len()).sum();
        if bytes > SPEC_BYTES_MAX {
            let message = format!("the variables have more than {}", ByteSize(SPEC_BYTES_MAX as u64));
            return Err(ErrorBody::bad_input(message, "pass large values as cached results"));
        }
        Ok(part)
    }

    /// The keys of the cached results that the part will read.
    ///
    /// # Errors
    /// There are too many keys, or one is invalid.
    pub fn reads(&self) -> Result<Vec<CacheKey>, ErrorBody> {
        if self.reads.len() > READS_MAX {
            let message = format!("more than {READS_MAX} cached results are named");
            return Err(ErrorBody::bad_input(message, "name the largest ones"));
        }
        let key = |text: &String| {
            let message = format!("{text:?} is not the key of a cached result");
            let wrong = |_| ErrorBody::bad_input(message, "give 64 lower-case hex digits");
            text.parse().map_err(wrong)
        };
        self.reads.iter().map(key).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_part_inherits_everything_but_its_command_from_its_job() {
        let secrets = BTreeSet::from(["TOKEN".to_owned()]);
        let mut spec = GroupSpec { secrets, retries: 3, ..GroupSpec::new("ada", "vision", vec!["main".to_owned()]) };
        spec.env.insert("SEED".to_owned(), "7".to_owned());
        let parent = JobId::only(proto::GroupId([7; 16]));
        let near = BTreeMap::from([(NodeId([2; 32]), ByteSize(1 << 30))]);
        let env = BTreeMap::from([("STAGE".to_owned(), "train".to_owned())]);
        let request =
            PartRequest { name: "train".to_owned(), command: vec!["python".to_owned()], env, ..Default::default() };
        let part = request.to_spec(parent, &spec, near.clone()).expect("the request is valid");
        let mut expected = GroupSpec {
            name: "train".to_owned(),
            command: vec!["python".to_owned()],
            retries: 0,
            parent: Some(parent),
            near,
            ..spec.clone()
        };
        expected.env.insert("STAGE".to_owned(), "train".to_owned());
        assert_eq!(part, expected);
        let reads = vec!["0".repeat(64); READS_MAX + 1];
        assert!(PartRequest { reads, ..request.clone() }.reads().is_err(), "too many keys");
        assert!(PartRequest { reads: vec!["x".to_owned()], ..request.clone() }.reads().is_err());
        assert!(PartRequest { command: Vec::new(), ..request }.to_spec(parent, &spec, BTreeMap::new()).is_err());
    }
}
