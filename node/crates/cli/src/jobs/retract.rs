//! `fnode retract`: shows what a fault has spoiled, marks it, and runs it again.

use std::collections::BTreeSet;
use std::path::Path;

use api::Done;
use api::blob::Outputs;
use api::job::{JobDetails, JobStatus};
use api::options::Options;
use api::retraction::{FaultQuery, RetractRequest, SpoiledJob, SpoiledWork};
use api::submit::{RerunRequest, SubmitResponse};
use client::directory::top::SentDirectory;
use client::error::ClientError;
use client::fetch::bring_back;
use client::fetch::merge::Merge;
use client::find_job::{find_job, own_user};
use client::report::{clean, counted};
use client::submit::changes;
use client::submit::prepare::WorkKind;
use client::{Client, segment};
use comfy_table::Cell;

use crate::args::RetractArgs;
use crate::exit::Exit;
use crate::output::{Printer, question, say, screen, table};

/// Number of jobs in one request.
const JOBS_AT_ONCE: usize = 1_000;

pub(crate) async fn retract(mut client: Client, args: &RetractArgs, output: Printer) -> Result<Exit, ClientError> {
    let query = query(&mut client, args).await?;
    let mut found: SpoiledWork = client.post("/retractions/preview", &query).await?;
    if args.rerun {
        let user = own_user(&mut client).await?;
        found.jobs.retain(|job| job.user == user);
        if !found.jobs.is_empty() && found.jobs.iter().all(|job| job.is_repeated) {
            say("fnode: all retracted jobs have been repeated already");
            return Ok(Exit::Done);
        }
        found.jobs.retain(|job| !job.is_repeated);
    }
    if found.jobs.is_empty() {
        let what = if query.retracted.is_some() { "was retracted like that" } else { "has used that" };
        return Err(ClientError::usage(format!("no job {what}"), "fnode jobs lists the jobs"));
    }
    output.print(&found, preview)?;
    if !found.unexamined.is_empty() {
        let count = counted(found.unexamined.len(), "job");
        say(&format!(
            "fnode: the files of {count} are on no reachable node, so more may be spoiled; --json names them"
        ));
    }
    if args.rerun {
        question::require(args.yes, &format!("Run {} again?", counted(found.jobs.len(), "job")))?;
        return rerun_all(client, &found.jobs).await;
    }
    let Some(why) = &args.why else {
        say("fnode: to retract these jobs, add --why TEXT");
        return Ok(Exit::Done);
    };
    let (mut own, foreign): (Vec<_>, Vec<_>) = found.jobs.into_iter().partition(|job| job.may_change);
    own.retain(|job| args.undo || job.retracted.is_none());
    let verb = if args.undo { "Undo the retraction of" } else { "Retract" };
    question::require(args.yes || own.is_empty(), &format!("{verb} {}?", counted(own.len(), "job")))?;
    for jobs in own.chunks(JOBS_AT_ONCE) {
        let request = RetractRequest { jobs: jobs.to_vec(), why: Some(why.clone()).filter(|_| !args.undo) };
        client.post::<Done>("/retractions", &request).await?;
    }
    say(&format!("fnode: {} {}", if args.undo { "restored" } else { "retracted" }, counted(own.len(), "job")));
    if !foreign.is_empty() {
        say(&format!("fnode: you cannot write in the projects of {} more; ask their users", foreign.len()));
    }
    Ok(if foreign.is_empty() { Exit::Done } else { Exit::Failed })
}

async fn query(client: &mut Client, args: &RetractArgs) -> Result<FaultQuery, ClientError> {
    let mut query = FaultQuery {
        containing: args.containing.clone().unwrap_or_default(),
        dataset: args.dataset.clone().unwrap_or_default(),
        retracted: (args.undo || args.rerun).then(|| args.why.clone().unwrap_or_default()),
        project: args.project.clone().unwrap_or_default(),
        ..FaultQuery::default()
    };
    if args.rerun && query.project.is_empty() {
        query.project = client::project::here()?;
    }
    if !query.dataset.is_empty() && !query.dataset.contains('@') {
        return Err(ClientError::usage("--dataset needs the faulty version", "write for example images@v2"));
    }
    if let Some(job) = &args.job {
        query.job = find_job(client, job).await?;
    }
    if let Some(file) = &args.file {
        // Jobs may have been sent from other folders, so only the name is sure. The text or the content decides.
        query.path = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if args.containing.is_none() {
            let remedy = "name a file, or an earlier version of it with --containing";
            let unreadable = |source| ClientError::File { verb: "read", path: file.clone(), source, remedy };
            query.content = content_of(file).map_err(unreadable)?;
        }
    }
    Ok(query)
}

fn content_of(file: &Path) -> std::io::Result<String> {
    Ok(blake3::Hasher::new().update_reader(std::fs::File::open(file)?)?.finalize().to_string())
}

fn preview(found: &SpoiledWork) -> String {
    let ids = screen::short_ids(found.jobs.iter().map(|job| job.id.clone()).collect());
    let rows = found.jobs.iter().zip(&ids).map(|(job, id)| {
        Vec::from([id, &job.project, &job.user, &super::cut(&job.name, super::COMMAND_MAX), &job.cause].map(Cell::new))
    });
    let others = found.versions.iter().cloned().chain(found.services.iter().map(|name| format!("service {name}")));
    let others = others.map(|name| format!("also affected: {}", clean(&name, &[])));
    Vec::from_iter([table(&["job", "project", "user", "name", "cause"], rows)].into_iter().chain(others)).join("\n")
}

/// A job whose files later ones have used is awaited, and its files come into the directory, as with `fnode run`.
async fn rerun_all(mut client: Client, jobs: &[SpoiledJob]) -> Result<Exit, ClientError> {
    let mut all = Vec::new();
    for job in jobs {
        all.push((job, client.get::<JobDetails>(&format!("/jobs/{}", segment(&job.id))).await?));
    }
    let resumed = BTreeSet::from_iter(all.iter().filter_map(|(_, it)| it.resumes.clone()));
    all.retain(|(job, it)| it.line.parent.is_none() && !resumed.contains(&job.id));
    let (mut exit, mut made_again) = (Exit::Done, BTreeSet::new());
    for (job, earlier) in &all {
        let is_step = earlier.line.experiment.as_ref().is_some_and(|it| it.is_pipeline);
        let top = SentDirectory::of_job(Path::new("."), earlier)?.top;
        let is_unchanged = |(path, content): &(&String, &String)| {
            !made_again.contains(*content) && content_of(&top.join(path)).is_ok_and(|present| present == **content)
        };
        let obstacle = match job.spoiled_files.iter().find(is_unchanged) {
            _ if is_step => Some("run its pipeline again".to_owned()),
            _ if job.has_spoiled_input => Some("use fnode job rerun --fresh with the corrected input".to_owned()),
            unchanged => {
                unchanged.map(|(path, _)| format!("make {} anew first, without the old file", clean(path, &[])))
            }
        };
        if let Some(how) = obstacle {
            say(&format!("fnode: job {} would get its old inputs, so it is left out; {how}", job.id));
            if job.has_readers {
                return Err(ClientError::usage("later jobs need the files of that job", "repeat it, and fetch them"));
            }
            exit = Exit::Failed;
            continue;
        }
        if job.has_readers {
            remove_created_files(&mut client, earlier, &top).await?;
        }
        let mut asked = changes::asked_for(earlier)?;
        let options =
            changes::change(&mut client, &mut asked, &Options::default(), Some(Path::new(".")), WorkKind::Job, true)
                .await?;
        let (bundle, environment, checkout) = (Some(asked.bundle), asked.environment, asked.checkout);
        let request =
            RerunRequest { options: options.words(), bundle, environment, checkout, ..RerunRequest::default() };
        let SubmitResponse { id, .. } = client.post(&format!("/jobs/{}/rerun", segment(&job.id)), &request).await?;
        say(&format!("fnode: job {id} repeats {}", clean(&job.name, &[])));
        if job.has_readers {
            let index =
                job.id.split_once('/').filter(|_| earlier.sweep.is_none()).map(|(_, index)| format!("/{index}"));
            made_again.extend(fetch_when_completed(&mut client, &(id + &index.unwrap_or_default()), &top).await?);
        }
    }
    Ok(exit)
}

/// Removes the unchanged files that a job has created, so that its rerun cannot build on them. The job keeps them.
async fn remove_created_files(client: &mut Client, job: &JobDetails, top: &Path) -> Result<(), ClientError> {
    if job.bundle.is_none() {
        return Ok(());
    }
    let given: Outputs = client.get(&format!("/jobs/{}/bundle", segment(&job.line.id))).await?;
    let given = BTreeSet::from_iter(given.files.into_iter().map(|file| file.path));
    for file in client::fetch::changes(client, &job.line.id, true).await?.files {
        let path = top.join(&file.path);
        if !given.contains(&file.path) && content_of(&path).is_ok_and(|present| present == file.content) {
            let remedy = "remove it, because it is spoiled";
            std::fs::remove_file(&path).map_err(|source| ClientError::File { verb: "remove", path, source, remedy })?;
            say(&format!("fnode: removed {}, which job {} has made", clean(&file.path, &[]), job.line.id));
        }
    }
    Ok(())
}

/// Returns the content ids of its results.
async fn fetch_when_completed(client: &mut Client, id: &str, top: &Path) -> Result<Vec<String>, ClientError> {
    let job = loop {
        let job: JobDetails = client.get(&format!("/jobs/{}/wait", segment(id))).await?;
        if job.line.state.is_final() {
            break job;
        }
    };
    if job.line.state != JobStatus::Completed {
        return Err(ClientError::usage(
            format!("job {id} has not completed, and later ones need it"),
            format!("see fnode logs {id}"),
        ));
    }
    let top = top.canonicalize().unwrap_or_else(|_| top.to_owned());
    let merge = Merge::new(client, &job, &top, None).await?.after_run();
    bring_back(client, id, merge, true).await?;
    Ok(client::fetch::changes(client, id, true).await?.files.into_iter().map(|file| file.content).collect())
}
