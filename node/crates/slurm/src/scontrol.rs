//! The `scontrol` of a batch script: the few commands that scripts and libraries call.

use api::job::JobDetails;
use cli::output::{say, write_out};
use client::segment;
use client::submit::sbatch::values;

use crate::link::{self, KeeperRequest};
use crate::{own_variables, text};

/// The exit code of an attempt that has asked for the next one. It is `EX_TEMPFAIL`.
const REQUEUED: u8 = 75;

pub(crate) async fn run(words: &[String]) -> Result<u8, String> {
    let asks_for_details = |word: &&str| ["-d", "-dd", "--details", "-v"].contains(word);
    let (own, words) =
        (own_variables(), words.iter().map(String::as_str).filter(|it| !asks_for_details(it)).collect::<Vec<_>>());
    let is_own = |id: &str| {
        let in_array = format!("{}_{}", text(&own, "SLURM_ARRAY_JOB_ID"), text(&own, "SLURM_ARRAY_TASK_ID"));
        id == text(&own, "SLURM_JOB_ID") || id == in_array
    };
    let job = async || {
        let path = format!("/jobs/{}", segment(text(&own, "FNODE_JOB_ID")));
        link::client()?.get::<JobDetails>(&path).await.map_err(|error| error.to_string())
    };
    let script = async || {
        let name =
            job().await?.line.command.get(proto::model::sharing::BATCH_COMMAND.len()).cloned().unwrap_or_default();
        Ok::<_, String>(format!("{}/{name}", text(&own, "SLURM_SUBMIT_DIR")))
    };
    let lines = match words.as_slice() {
        ["show", "hostname" | "hostnames", list @ ..] => {
            let list = if list.is_empty() { text(&own, "SLURM_JOB_NODELIST").to_owned() } else { list.join(",") };
            values::hosts(&list).ok_or_else(|| format!("{list:?} is not a list of hosts; give $SLURM_JOB_NODELIST"))?
        }
        ["show", "job" | "jobid", ids @ ..] if ids.iter().all(|id| is_own(id)) => {
            let fields = [
                ("JobId", "SLURM_JOB_ID"),
                ("JobName", "SLURM_JOB_NAME"),
                ("NodeList", "SLURM_JOB_NODELIST"),
                ("NumNodes", "SLURM_JOB_NUM_NODES"),
                ("WorkDir", "SLURM_SUBMIT_DIR"),
            ];
            let command = format!("Command={}", script().await?);
            fields.iter().map(|(field, name)| format!("{field}={}", text(&own, name))).chain([command]).collect()
        }
        ["write", "batch_script", id, to @ ..] if is_own(id) => {
            let failed = |error| format!("cannot copy the script: {}; check the path", client::error::plain(&error));
            let bytes = std::fs::read(script().await?).map_err(failed)?;
            match to.first().copied().unwrap_or(&format!("slurm-{id}.sh")) {
                "-" => drop(write_out(&bytes)),
                path => std::fs::write(path, bytes).map_err(failed)?,
            }
            return Ok(0);
        }
        ["requeue", id] if is_own(id) => {
            if job().await?.retries == 0 {
                return Err("this job cannot run again; submit it with --retries N and --checkpoint DIR".to_owned());
            }
            let is_empty =
                std::fs::read_dir(text(&own, "FNODE_CHECKPOINT_DIR")).is_ok_and(|mut it| it.next().is_none());
            // A task on another node does not see what the first one has saved.
            if is_empty && text(&own, link::RANK) == "0" {
                return Err("the next attempt would begin anew; save in a directory that --checkpoint names".to_owned());
            }
            say("scontrol: the attempt ends now, and the next one uses one of the --retries");
            return link::ask(0, &KeeperRequest::End(REQUEUED)).await.map(|_| 0);
        }
        _ => return Err("fnode has only show hostnames, and show job and requeue for this job; use one".to_owned()),
    };
    // The reader may be `head`.
    let _ = write_out((lines.join("\n") + "\n").as_bytes());
    Ok(0)
}
