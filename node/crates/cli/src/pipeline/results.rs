//! Brings the declared outputs of a pipeline back into the user's directory.

use std::path::Path;

use api::job::{JobDetails, JobStatus};
use api::pipeline::PipelineDetails;

use crate::client::Client;
use crate::error::CliError;
use crate::exit::Exit;
use crate::jobs::get::{Got, bring_back};
use crate::jobs::merge::{Merge, declared_paths};
use crate::output::place::file_error;
use crate::output::time::counted;
use crate::output::{Printer, say};

pub(super) async fn get(mut client: Client, pipeline: &str, dir: &Path, output: Printer) -> Result<Exit, CliError> {
    let got = fetch(&mut client, pipeline, dir, output.is_json()).await?;
    if got.is_empty() {
        return Err(CliError::usage(
            "no completed step has `writes`",
            "declare its outputs, or use: fnode job get PIPELINE.STEP",
        ));
    }
    output.finish(&got, |got| summary(got, dir))
}

pub(super) fn summary(got: &[Got], dir: &Path) -> String {
    format!("the results of {} are in {}", counted(got.len(), "step"), dir.display())
}

pub(super) async fn fetch(
    client: &mut Client,
    pipeline: &str,
    dir: &Path,
    is_quiet: bool,
) -> Result<Vec<Got>, CliError> {
    let (PipelineDetails { steps, .. }, mut got) = (super::find(client, pipeline).await?, Vec::new());
    for (name, line) in steps.iter().filter_map(|step| Some((&step.name, step.job.as_ref()?))) {
        let job: JobDetails = client.get(&format!("/jobs/{}", line.id)).await?;
        let paths = declared_paths(&job).join(", ");
        if paths.is_empty() {
            continue;
        }
        if line.state != JobStatus::Completed {
            say(&format!("fnode: warning: {paths} is not updated, because step {name} has not completed"));
        } else if line.array.is_some() {
            say(&format!(
                "fnode: warning: {paths} is not updated, because step {name} has several jobs; use fnode job get for each"
            ));
        } else {
            std::fs::create_dir_all(dir).map_err(|error| file_error(dir, error))?;
            got.push(bring_back(client, &line.id, Merge::of_declared(&job, dir), is_quiet).await?);
        }
    }
    Ok(got)
}
