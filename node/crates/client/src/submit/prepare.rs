//! The one preparation of work. It gives a job the files of a directory and the variables and the Python of the shell,
//! or refuses it. [`Preparation::add`] has the steps in their order.
//!
//! Every entrance calls it: a new job with the request of `request` in the crate `cli`, and earlier work through
//! [`super::changes::change`]. What needs no directory is checked by the node, in `server/src/submission`.

use std::collections::BTreeSet;
use std::path::Path;

use api::submit::SubmitRequest;
use proto::Manifest;

use super::bundle::{Directories, Sent};
use super::variables;
use super::{chosen_files, earlier_results, hidden_files, shell_python, typed_paths};
use crate::Client;
use crate::error::ClientError;
use crate::report;
use crate::report::clean;

/// What becomes of a job that is prepared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WorkKind {
    /// It runs as it is, as a job, a service or the job of a schedule.
    Job,
    /// It continues the checkpoint of an earlier job.
    Resumed,
    /// Trials or calls are made from it.
    Sweep,
    /// Its user goes on working in the directory, and needs its repositories.
    Workspace,
}

/// Prepares a single job. Without `dir`, it gets no files.
pub async fn prepare(
    client: &mut Client,
    job: &mut SubmitRequest,
    dir: Option<&Path>,
    work: WorkKind,
    is_quiet: bool,
) -> Result<Option<Sent>, ClientError> {
    Preparation::new(is_quiet).add(client, job, dir, work).await
}

/// Prepares the jobs of one submission. The steps of a pipeline get the same files, also if these change meanwhile.
pub struct Preparation {
    is_quiet: bool,
    images: BTreeSet<String>,
    directories: Directories,
    messages: Messages,
}

impl Preparation {
    pub fn new(is_quiet: bool) -> Self {
        Self { is_quiet, images: BTreeSet::new(), directories: Directories::default(), messages: Messages::default() }
    }

    /// Completes `job`.
    pub async fn add(
        &mut self,
        client: &mut Client,
        job: &mut SubmitRequest,
        dir: Option<&Path>,
        work: WorkKind,
    ) -> Result<Option<Sent>, ClientError> {
        let messages = &mut self.messages;

        // 1. The node stores the image.
        if let Some(image) = job.image.as_ref().filter(|image| self.images.insert((*image).clone())) {
            crate::submit::image::make_ready(client, image, &job.project, self.is_quiet).await?;
        }

        let Some(dir) = dir else {
            job.add_shell(variables::store(client, job, None).await?);
            messages.warn(local::saves::warnings(job, &Manifest::default()));
            return Ok(None);
        };

        // 2. The directory is hashed. `--files` and `--writes` choose among its files. No input may hide other ones.
        hidden_files::check(client, dir, job, self.is_quiet).await?;
        let directory = self.directories.read(client, dir, job, work, self.is_quiet).await?;
        let mut files = chosen_files::narrow(dir, directory.files(), job)?;
        shell_python::check_tool(dir, &files, job)?;

        // 3. The node stores the variables and the Python of the shell.
        job.add_shell(variables::store(client, job, Some((dir, directory.files()))).await?);

        // 4. Trials and the jobs of an array lose what their program has written in other jobs.
        earlier_results::apply(client, dir, &mut files, job, work).await?;
        messages.warn(local::saves::warnings(job, &files));

        // 5. The node gets the files that it lacks. They show which Python environment the job needs.
        let sent = directory.send(client, files, job, self.is_quiet).await?;
        let (environment, note) = super::shell_python::environment(&sent.files, dir, job)?;
        messages.note(note.filter(|_| !self.is_quiet));
        job.set_files(sent.answer.manifest.clone(), environment, sent.checkout.clone());

        variables::adapt_import_path(dir, &sent.files, job);

        // 6. The job gets what its patterns and its links name, or it does not start.
        chosen_files::check(dir, &sent.files, job)?;
        if work != WorkKind::Workspace {
            typed_paths::require_link_targets(&sent.files, job);
        }
        Ok(Some(sent))
    }
}

/// Prints each message once.
#[derive(Default)]
pub(super) struct Messages(BTreeSet<String>);

impl Messages {
    pub(super) fn warn(&mut self, warnings: impl IntoIterator<Item = String>) {
        self.note(warnings.into_iter().map(|warning| format!("warning: {warning}")));
    }

    fn note(&mut self, notes: impl IntoIterator<Item = String>) {
        for note in notes {
            if self.0.insert(note.clone()) {
                report::note(&clean(&note, &[]));
            }
        }
    }
}
