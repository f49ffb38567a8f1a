//! Finds the exception of a Python program at the end of its log. Only a program that imports `foundations` reports its
//! exception itself.

use std::io::{self, Write as _};

use exec::protocol::LOG_MODE;
use proto::model::track::ErrorNote;
use proto::{AttemptId, Ending};

use crate::jobs::Jobs;
use crate::jobs::attempt::{layout, masks};

/// Number of bytes at the end of the log that are searched.
const TAIL_BYTES: u64 = 64 << 10;
/// Maximum number of lines after the exception, such as the last words of libraries. A program that prints more has
/// handled the exception.
const LINES_AFTER_MAX: usize = 50;
const TRACEBACK_LINES_MAX: usize = 100;
/// Number of last lines in which the cause of a notebook's error is searched.
const MESSAGE_LINES_MAX: usize = 20;
const LINE_CHARS_MAX: usize = 500;
/// `torchrun` raises this after the exception of a rank, which says more.
const LAUNCHER_ERROR: &str = "ChildFailedError";

/// Adds the exception to the track file, unless the attempt has reported one. Blocks.
pub(crate) fn note(jobs: &Jobs, attempt: AttemptId, ending: &Ending) {
    let has_reported = || jobs.tracks.while_running(attempt, |reader| reader.summary().error.is_some()) == Some(true);
    // Python exits with 1 after an exception.
    if *ending == (Ending::Exited { code: 1 })
        && !has_reported()
        && let Err(error) = copy_to_track(jobs, attempt)
    {
        tracing::debug!(%attempt, %error, "cannot take the exception of an attempt from its log");
    }
}

/// Names the option that helps if a job has failed for lack of something that it has by hand. Blocks.
pub(crate) fn note_remedy(jobs: &Jobs, run: &crate::jobs::LocalAttempt, ending: &Ending) {
    let Some(Ok(log)) = matches!(ending, Ending::Exited { code: 1.. }).then(|| tail(jobs, run.attempt)) else { return };
    let log = log.to_lowercase();
    let has = |signs: &[&str]| {
        log.lines().rev().take(LINES_AFTER_MAX).any(|line| signs.iter().any(|sign| line.contains(sign)))
    };
    let lacks_git = run.spec.checkout.is_some() && !layout::work_dir(&run.context.home, run).join(".git").is_dir();
    if lacks_git && has(&["git repo", "gitrepository", "command '['git'", "command 'git "]) {
        layout::note_in_log(run, "the job has no .git; submit the top of a clone with --git");
    } else if has(&["io_uring", "function not implemented"]) && layout::trace_path(run).exists() {
        layout::note_in_log(
            run,
            "a job that is traced for the cache has no io_uring; if it needs that, use --no-trace",
        );
    } else if let Some(remedy) = exec::namespaces::remedy_for_job(&has) {
        layout::note_in_log(run, remedy);
    } else if layout::attempt_dir(&run.context.home, run.attempt).join(layout::MOUNTS_DIR).exists()
        && has(&["permission denied", "cross-device link", "resource busy", "readonly database"])
    {
        layout::note_in_log(
            run,
            "a large input is a mount with read-only files; to rewrite, move or hard-link them, make a copy first: cp -r --no-preserve=mode",
        );
    } else if has(&["read-only file system"]) && has(&["/environments/"]) {
        layout::note_in_log(run, "jobs share this environment; python -m pip install adds a package for one job");
    } else if log.lines().rev().take(LINES_AFTER_MAX).any(|line| line.contains("no such file") && line.contains("../"))
    {
        layout::note_in_log(
            run,
            "the job has nothing beside its directory; send the one above with: fnode run .. -- COMMAND",
        );
    }
}

fn tail(jobs: &Jobs, attempt: AttemptId) -> io::Result<String> {
    let start = layout::log_len(&layout::log_path(&jobs.context.home, attempt)).saturating_sub(TAIL_BYTES);
    let tail = masks::read_log(&jobs.context.home, attempt, start, TAIL_BYTES as usize, true)?;
    Ok(String::from_utf8_lossy(&exec::log_marks::without_marks(&tail)).into_owned())
}

fn copy_to_track(jobs: &Jobs, attempt: AttemptId) -> io::Result<()> {
    let Some(ErrorNote { kind, message, traceback }) = find(&tail(jobs, attempt)?) else { return Ok(()) };
    let line = serde_json::json!(["e", { "type": kind, "exception": message, "traceback": traceback }]);
    let mut track = job_files::append_to(&layout::track_path(&jobs.context.home, attempt), LOG_MODE)?;
    track.write_all(format!("{line}\n").as_bytes())
}

fn find(log: &str) -> Option<ErrorNote> {
    let lines: Vec<&str> = log.lines().map(without_rank).collect();
    let (at, last) = last_exception(&lines)?;
    let cause = if last.kind == LAUNCHER_ERROR { last_exception(&lines[..at - last.traceback.len()]) } else { None };
    Some(cause.map_or(last, |(_, cause)| cause))
}

/// `PyTorch` writes `[rank0]: ` before each line of a traceback.
fn without_rank(line: &str) -> &str {
    line.strip_prefix("[rank").and_then(|rest| rest.split_once("]: ")).map_or(line, |(_, text)| text)
}

/// An exception is a name with an optional message, below indented lines that name a file. A `SyntaxError` has no
/// title above these. Also returns the index of its line.
fn last_exception(lines: &[&str]) -> Option<(usize, ErrorNote)> {
    let shorten = |line: &str| line.chars().take(LINE_CHARS_MAX).collect::<String>();
    lines.iter().enumerate().rev().find_map(|(at, line)| {
        // The message of a runner of notebooks has the whole traceback of a cell.
        let (after, goes_on) = (&lines[at + 1..], line.trim_end().ends_with(':') && line.contains("ExecutionError"));
        if after.len() > LINES_AFTER_MAX && !goes_on {
            return None;
        }
        let name = line.split(':').next()?;
        let is_name = (name.starts_with(char::is_uppercase) || name.contains('.'))
            && name.chars().all(|c| c.is_alphanumeric() || "._<>".contains(c));
        let frames = lines[..at].iter().rev().take_while(|line| line.starts_with("  "));
        let frames = &lines[at - frames.take(TRACEBACK_LINES_MAX).count()..at];
        if !is_name || !frames.iter().any(|frame| frame.starts_with("  File \"")) {
            return None;
        }
        let traceback = frames.iter().map(|frame| shorten(frame) + "\n").collect();
        let rest = after.iter().skip(after.len().saturating_sub(MESSAGE_LINES_MAX)).filter(|_| goes_on);
        let message = rest.fold(shorten(line.trim_end()), |text, line| format!("{text}\n{}", shorten(line)));
        Some((at, ErrorNote { kind: shorten(name.rsplit('.').next()?), message, traceback }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raised(exception: &str) -> String {
        format!("Traceback (most recent call last):\n  File \"a.py\", line 3, in <module>\n    main()\n{exception}\n")
    }

    #[test]
    fn the_exception_that_ended_the_program_is_found() {
        let of_rank = raised("KeyError: 'x'").replace('\n', "\n[rank1]: ") + "\n";
        for (log, expected) in [
            (format!("epoch 1\n{}", raised("ValueError: no: rows")), Some("ValueError: no: rows")),
            (raised("AssertionError") + "wandb: Find logs at: x\n", Some("AssertionError")),
            (raised("KeyError: 1") + "\nDuring handling\n\n" + &raised("a.Own: 2"), Some("a.Own: 2")),
            ("  File \"a.py\", line 1\n    (\n    ^\nSyntaxError: x\n".to_owned(), Some("SyntaxError: x")),
            (of_rank + &raised("torch.errors.ChildFailedError: ") + "====\n", Some("KeyError: 'x'")),
            (raised("torch.errors.ChildFailedError: "), Some("torch.errors.ChildFailedError:")),
            (raised("OSError: handled") + &"epoch\n".repeat(LINES_AFTER_MAX + 1), None),
            ("options:\n  --rate\nValueError: only a text\n".to_owned(), None),
            (raised("epoch: 3"), None),
            (String::new(), None),
        ] {
            assert_eq!(find(&log).map(|error| error.message).as_deref(), expected, "{log}");
        }
        let error = find(&raised("json.decoder.JSONDecodeError: line 1")).unwrap();
        assert_eq!((error.kind.as_str(), error.traceback.len()), ("JSONDecodeError", 2));
    }
}
