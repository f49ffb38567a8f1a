//! Refuses a dataset, a model or the outputs of a job at a path at which the user has other files. The command
//! line compares its directory, and a node compares what a laptop has sent.

use std::collections::BTreeMap;

use api::error::ErrorBody;
use api::submit::SubmitRequest;
use proto::ManifestFile;
use proto::model::blob::FileKind;
use proto::pipeline::StepInput;
use proto::version::{AssetKind, is_within};

/// Files that a job finds at one place of its directory.
pub struct JobInput {
    /// `None` for the outputs of a job.
    pub kind: Option<AssetKind>,
    pub reference: String,
    pub pattern: String,
    pub place: String,
}

/// The inputs of a job that take the place of a whole directory.
#[must_use]
pub fn inputs(job: &SubmitRequest) -> Vec<JobInput> {
    let mut inputs = Vec::new();
    for input in &job.inputs {
        let (reference, pattern) = (input.reference.clone(), input.pattern.clone());
        inputs.push(JobInput { kind: Some(input.kind.into()), reference, pattern, place: input.place() });
    }
    for input in job.job_inputs.iter().filter_map(|text| StepInput::parse(text).ok()).filter(|it| !it.is_in_place()) {
        let place = input.directory().to_owned();
        inputs.push(JobInput { kind: None, reference: input.step, pattern: input.pattern, place });
    }
    inputs
}

/// Those at whose place the user has not left the own files out, as with `--files '!/data'`.
#[must_use]
pub fn compared_inputs(job: &SubmitRequest) -> Vec<JobInput> {
    let left_out =
        || job.files.iter().filter_map(|text| text.strip_prefix("!/")).map(|path| path.trim_end_matches('/'));
    let mut all = inputs(job);
    all.retain(|input| !left_out().any(|path| is_within(&input.place, path)));
    all
}

impl JobInput {
    /// `own` are the user's files at the place, and `given` has the content id of each file of the input. All paths are
    /// relative to the place. A placeholder such as `.gitkeep` is no difference.
    ///
    /// # Errors
    /// One of `own` differs.
    pub fn check(&self, own: &[ManifestFile], given: &BTreeMap<String, String>) -> Result<(), ErrorBody> {
        let different = own.iter().filter(|file| !file.path.starts_with('.')).find(|file| match file.kind {
            FileKind::File { content, .. } => given.get(&file.path) != Some(&content.to_string()),
            FileKind::Link(_) | FileKind::EmptyDirectory => false,
        });
        different
            .map_or(Ok(()), |file| Err(self.refusal(&format!("{}/{}, which differs from it", self.place, file.path))))
    }

    /// Says that the input would hide `what`.
    #[must_use]
    pub fn refusal(&self, what: &str) -> ErrorBody {
        let Self { reference, place, .. } = self;
        let (noun, own) = match self.kind {
            Some(kind) => (kind.to_string(), format!("add {place} as a new version with fnode {kind} add")),
            None => ("input".to_owned(), "leave out that --input".to_owned()),
        };
        let other = if place.starts_with("..") {
            "give it another path".to_owned()
        } else {
            format!("add --files '!/{place}'")
        };
        ErrorBody::bad_input(
            format!("the {noun} {reference} would hide your {what}"),
            format!("to use your files, {own}; to use the {noun}, {other}"),
        )
    }
}
