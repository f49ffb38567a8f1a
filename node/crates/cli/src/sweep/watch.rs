//! Follows a sweep to its end. Ctrl-C ends the command, and the sweep continues. If the daemon restarts, the command
//! reconnects.

use std::io::IsTerminal as _;
use std::time::Duration;

use serde::Serialize;
use serde::de::IgnoredAny;

use super::overview::{self, Overview};
use super::{details, last_round, word};
use crate::args::SweepFollowArgs;
use crate::exit::Exit;
use crate::follow::{interruptible, is_passing, reconnect};
use crate::output::time::length;
use crate::output::{Printer, for_people, say, write_out};
use api::sweep::{SweepDetails, SweepLine, SweepStatus, TrialCounts};
use client::Client;
use client::error::ClientError;

/// Seconds between two requests for the progress, and between two requests for the end only.
const WATCH_S: u64 = 1;
const WAIT_S: u64 = 30;
/// Minimum time between two requests. The last round may have ended while an earlier one is still being stopped.
const PAUSE: Duration = Duration::from_millis(20);

/// How the progress is shown.
enum ProgressMode {
    Hidden,
    /// The overview is drawn over the previous one, which has this number of lines.
    Screen {
        lines: usize,
    },
    /// A line is printed whenever something has changed. This is for files, pipes and JSON.
    Lines {
        last: Option<(SweepStatus, TrialCounts)>,
    },
}

/// Prints the result of a command that has started trials, as JSON or as text, and follows the sweep if `then` says so.
pub(super) async fn announce(
    client: Client,
    sweep: &str,
    (result, text): (&impl Serialize, &str),
    then: SweepFollowArgs,
    output: Printer,
) -> Result<Exit, ClientError> {
    if !then.watch && !then.wait {
        return output.finish(result, |_| text.to_owned());
    }
    // Standard output is for the result of the sweep.
    if !output.is_json() {
        say(&format!("{}\n", text.trim_end()));
    }
    if then.watch { watch(client, sweep, output).await } else { wait(client, sweep, None, output).await }
}

pub(super) async fn watch(client: Client, sweep: &str, output: Printer) -> Result<Exit, ClientError> {
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    let has_screen = std::io::stdout().is_terminal() && !is_dumb && !output.is_json();
    let progress = if has_screen { ProgressMode::Screen { lines: 0 } } else { ProgressMode::Lines { last: None } };
    follow(client, sweep, progress, Duration::MAX, output).await
}

pub(super) async fn wait(
    client: Client,
    sweep: &str,
    limit: Option<Duration>,
    output: Printer,
) -> Result<Exit, ClientError> {
    follow(client, sweep, ProgressMode::Hidden, limit.unwrap_or(Duration::MAX), output).await
}

async fn follow(
    mut client: Client,
    sweep: &str,
    mut progress: ProgressMode,
    limit: Duration,
    output: Printer,
) -> Result<Exit, ClientError> {
    let id = details(&mut client, sweep).await?.line.id;
    let ended = tokio::time::timeout(limit, until_ended(&mut client, &id, &mut progress, output));
    let sweep = match interruptible(ended).await {
        Some(Ok(sweep)) => sweep?,
        Some(Err(_)) => {
            say(&format!(
                "fnode: sweep {id} has not ended in time and continues; wait for it with: fnode sweep wait {id}"
            ));
            return Ok(Exit::Failed);
        }
        None => {
            let next = format!("watch it with: fnode sweep show --watch {id}, stop it with: fnode sweep stop {id}");
            say(&format!("\nfnode: sweep {id} continues; {next}"));
            return Ok(Exit::Interrupted);
        }
    };
    let overview = Overview::read(&mut client, sweep).await?;
    progress.finish(&overview, output)?;
    let SweepLine { state, objective, best, .. } = &overview.sweep.line;
    let has_result = best.is_some() || objective.as_ref().is_none_or(|it| it.metric == proto::sweep::DEFAULT_OBJECTIVE);
    Ok(if *state == SweepStatus::Completed && has_result { Exit::Done } else { Exit::Failed })
}

async fn until_ended(
    client: &mut Client,
    id: &str,
    progress: &mut ProgressMode,
    output: Printer,
) -> Result<SweepDetails, ClientError> {
    loop {
        match update(client, id, progress, output).await {
            Ok(Some(sweep)) => return Ok(sweep),
            Ok(None) => {}
            Err(error) if is_passing(&error) => reconnect(client, error).await?,
            Err(error) => return Err(error),
        }
    }
}

/// Returns the sweep if it has ended. Otherwise, shows its progress and waits a while for its end.
async fn update(
    client: &mut Client,
    id: &str,
    progress: &mut ProgressMode,
    output: Printer,
) -> Result<Option<SweepDetails>, ClientError> {
    let sweep = details(client, id).await?;
    if !matches!(sweep.line.state, SweepStatus::Running | SweepStatus::Paused) {
        return Ok(Some(sweep));
    }
    let seconds = if matches!(progress, ProgressMode::Hidden) { WAIT_S } else { WATCH_S };
    let end = format!("/jobs/{}/wait?timeout_s={seconds}", last_round(&sweep));
    progress.show(client, sweep, output).await?;
    let (answer, ()) = tokio::join!(client.get::<IgnoredAny>(&end), tokio::time::sleep(PAUSE));
    answer.map(|_| None)
}

impl ProgressMode {
    /// Redraws the overview on a terminal. Otherwise prints a line when the state or the counts change.
    async fn show(&mut self, client: &mut Client, sweep: SweepDetails, output: Printer) -> Result<(), ClientError> {
        match self {
            Self::Hidden => Ok(()),
            Self::Screen { lines } => {
                let text = Overview::read(client, sweep).await?.text(output);
                let (frame, count) = frame(&for_people(&text, true), *lines, screen_rows());
                *lines = count;
                write_out(frame.as_bytes())
            }
            Self::Lines { last } => {
                let now = (sweep.line.state, sweep.line.trials);
                match last.replace(now) {
                    Some(before) if before == now => Ok(()),
                    _ if output.is_json() => output.print_json_line(&sweep),
                    _ => output.write_text(&progress_line(&sweep.line)),
                }
            }
        }
    }

    fn finish(self, overview: &Overview, output: Printer) -> Result<(), ClientError> {
        match self {
            Self::Hidden => output.print(&overview.sweep, |_| overview.summary(output)),
            _ if output.is_json() => output.print_json_line(&overview.sweep),
            Self::Screen { lines } => {
                write_out(frame("", lines, 0).0.as_bytes())?;
                output.write_text(&overview.text(output))
            }
            Self::Lines { last } => {
                let gap = if last.is_some() { "\n" } else { "" };
                output.write_text(&format!("{gap}{}", overview.text(output)))
            }
        }
    }
}

fn progress_line(sweep: &SweepLine) -> String {
    let (ended, total) = (overview::ended(sweep.trials), sweep.trials.total);
    let mut parts = vec![format!("{} {ended}/{total}: {}", word(sweep.state), overview::counts(sweep.trials))];
    parts.extend(
        sweep.best.iter().map(|best| format!("best {} in trial {}", overview::result(sweep, best), best.number)),
    );
    parts.extend(sweep.remaining_ms.map(|left| format!("about {} left", length(left))));
    parts.join("; ") + "\n"
}

/// The height of the terminal. Some terminals do not know it.
fn screen_rows() -> usize {
    let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok().filter(|size| size.ws_row > 0);
    size.map_or(usize::MAX, |size| size.ws_row.into())
}

/// What replaces the last `previous` lines of a terminal by `text`, and the number of lines that this takes. Long lines
/// and long texts are cut, because the cursor could otherwise not find their beginning again.
fn frame(text: &str, previous: usize, rows: usize) -> (String, usize) {
    const NO_WRAP: &str = "\x1b[?7l";
    const WRAP: &str = "\x1b[?7h";
    const ERASE_LINE: &str = "\x1b[K";
    const ERASE_BELOW: &str = "\x1b[J";
    let up = if previous > 0 { format!("\x1b[{previous}A") } else { String::new() };
    let lines: Vec<String> =
        text.lines().take(rows.saturating_sub(1)).map(|line| format!("{line}{ERASE_LINE}\n")).collect();
    (format!("\r{up}{NO_WRAP}{}{ERASE_BELOW}{WRAP}", lines.concat()), lines.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_replaces_the_previous_one_and_fits_on_the_screen() {
        let (text, lines) = frame("a\nb\nc\n", 5, 3);
        assert_eq!((text.as_str(), lines), ("\r\x1b[5A\x1b[?7la\x1b[K\nb\x1b[K\n\x1b[J\x1b[?7h", 2));
    }
}
