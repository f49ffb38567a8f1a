//! Parsers for values on the command line. Those that need neither the clock nor this process are in `api`.

pub use api::options::values::*;
use api::text::moment::{Tense, WallClock};

use crate::output::time::{date, now_unix_ms};

/// Parses a duration before now, or a time in UTC. The date, the time or the seconds can be left out. Returns
/// milliseconds since 1970.
pub(crate) fn since(text: &str) -> Result<u64, String> {
    let now = now_unix_ms();
    if let Some(length) = period(text).ok().filter(|_| !text.contains([':', '-'])) {
        return Ok(now.saturating_sub(u64::try_from(length.as_millis()).unwrap_or(u64::MAX)));
    }
    let refusal = |why| format!("neither a duration such as 15m nor a time: {why}");
    let at = WallClock::utc().span(text, now, Tense::Past).map_err(refusal)?.range.start;
    if at > now { Err(format!("{} is in the future", date(at))) } else { Ok(at) }
}

/// An empty variable of a shell must not select everything.
pub(crate) fn condition(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("the condition is empty".to_owned()) } else { Ok(text.to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_accepted_with_and_without_a_date() {
        let at = |text: &str| since(text).map(date);
        assert_eq!(at("2025-03-04T05:06:07Z").as_deref(), Ok("2025-03-04 05:06:07 UTC"));
        assert_eq!(at("2025-03-04 05:06").as_deref(), Ok("2025-03-04 05:06:00 UTC"));
        assert_eq!(
            at("2025-03-04 05:06:07 UTC").as_deref(),
            Ok("2025-03-04 05:06:07 UTC"),
            "the format of our own output"
        );
        assert_eq!(at("2025-03-04").as_deref(), Ok("2025-03-04 00:00:00 UTC"));
        let now = now_unix_ms();
        let midnight = since("00:00").expect("a time of today");
        let midnights = [now, now_unix_ms()].map(|now| now - now % 86_400_000);
        assert!(midnights.contains(&midnight), "{midnight}");
        let ago = now - since("15m").expect("a duration");
        assert!((899_000..=900_000).contains(&ago), "{ago}");
        for text in ["", "soon", "25:00", "2025-13-01 00:00", "15", "2025"] {
            let parsed = since(text);
            assert!(parsed.is_err() || text.parse::<u64>().is_ok(), "{text}: {parsed:?}");
        }
        assert!(since("2999-01-01 00:00").is_err_and(|error| error.ends_with("is in the future")));
    }
}
