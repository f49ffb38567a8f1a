//! Arguments and help texts of `fnode start --temporary` and `fnode leave`.

use std::time::Duration;

use clap::Args;

use crate::output::time::{date, now_unix_ms};
use crate::values;

#[derive(Debug, Default, Args)]
pub struct TemporaryArgs {
    /// Join, work, hand over and disappear. The node never counts as a copy, and runs only jobs that allow it
    #[arg(long = "temporary", help_heading = "Temporary nodes")]
    pub is_on: bool,
    /// When the machine is taken away: a duration such as 4h, a time such as "2030-01-31 18:00" in UTC, or @SECONDS since 1970
    #[arg(long, value_name = "TIME", requires = "is_on", value_parser = until, help_heading = "Temporary nodes")]
    pub until: Option<u64>,
    /// Leave after this time without a job
    #[arg(long, value_name = "DURATION", requires = "is_on", value_parser = values::lifetime, help_heading = "Temporary nodes")]
    pub idle_exit: Option<Duration>,
    /// The pool to which the node belongs, for fnode submit --pool
    #[arg(long, value_name = "NAME", requires = "is_on", help_heading = "Temporary nodes")]
    pub pool: Option<String>,
    /// The id by which the pool knows the node
    #[arg(long, value_name = "ID", requires = "pool", help_heading = "Temporary nodes")]
    pub allocation: Option<String>,
    /// A variable of this process that all jobs get; repeatable
    #[arg(long, value_name = "NAME")]
    pub pass_env: Vec<String>,
    /// The data directory was made for this node, and is removed when it has left
    #[arg(long, hide = true, requires = "is_on")]
    pub remove_home: bool,
}

#[derive(Debug, Args)]
pub struct LeaveArgs {
    /// Exit after this time, even if not everything has been handed over
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    pub(crate) within: Option<Duration>,
}

/// Returns milliseconds since 1970.
fn until(text: &str) -> Result<u64, String> {
    let (now, text) = (now_unix_ms(), text.trim().trim_end_matches(" UTC"));
    let at = if let Some(seconds) = text.strip_prefix('@') {
        seconds.parse::<u64>().ok().map(|seconds| seconds.saturating_mul(1_000))
    } else if text.contains(['-', ':']) {
        let span = api::text::moment::WallClock::utc().span(text, now, api::text::moment::Tense::Future);
        span.ok().map(|span| span.range.start)
    } else {
        Some(now + values::lifetime(text)?.as_secs() * 1_000)
    };
    match at.filter(|&at| at < now + 366 * 86_400_000) {
        Some(at) if at > now => Ok(at),
        Some(at) => Err(format!("{} has passed", date(at))),
        None => {
            Err("write a duration such as 4h, or a time within a year, in UTC, such as \"2030-01-31 18:00\"".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_is_a_duration_or_a_time_that_has_not_passed() {
        let soon = (now_unix_ms() / 60_000 + 90) * 60_000;
        for text in [format!("@{}", soon / 1_000), date(soon), date(soon)[..16].to_owned()] {
            assert_eq!(until(&text), Ok(soon), "{text}");
        }
        assert!(until("90m").is_ok_and(|at| at.abs_diff(soon) <= 120_000));
        for wrong in ["2020-01-01 10:00", "25:00", "4", "@x", "soon", "", "@99999999999999999"] {
            assert!(until(wrong).is_err(), "{wrong}");
        }
    }
}
