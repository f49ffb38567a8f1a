//! Formats times and durations for people.

pub(crate) use proto::text::length;
use std::time::{Duration, UNIX_EPOCH};

pub(crate) use local::unix_ms as now_unix_ms;

/// A date and time such as `2026-11-21 05:56:01 UTC`.
pub(crate) fn date(unix_ms: u64) -> String {
    let at = UNIX_EPOCH + Duration::from_millis(unix_ms.min(api::TIME_MAX_MS));
    let text = humantime::format_rfc3339_seconds(at).to_string();
    text.replace('T', " ").replace('Z', " UTC")
}

/// The time since `unix_ms` in a single unit, such as `3m`.
pub(crate) fn ago(unix_ms: u64, now_unix_ms: u64) -> String {
    short(now_unix_ms.saturating_sub(unix_ms))
}

/// The exact duration of a setting, in a format that options accept: `90d`, `2h30m`.
pub fn exact(length: Duration) -> String {
    let s = length.as_secs();
    let parts = [(s / 86_400, "d"), (s / 3_600 % 24, "h"), (s / 60 % 60, "m"), (s % 60, "s")];
    let text: String =
        parts.iter().filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count}{unit}")).collect();
    if text.is_empty() { format!("{}ms", length.as_millis()) } else { text }
}

fn short(ms: u64) -> String {
    let s = ms / 1_000;
    match s {
        0..120 => format!("{s}s"),
        120..7_200 => format!("{}m", s / 60),
        7_200..172_800 => format!("{}h", s / 3_600),
        _ => format!("{}d", s / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_suitable_units() {
        for (ms, text) in
            [(7, "7ms"), (12_340, "12.3s"), (245_000, "4m05s"), (11_520_000, "3h12m"), (187_200_000, "2d04h")]
        {
            assert_eq!(length(ms), text);
        }
        let chosen = [(90 * 86_400, "90d"), (9_000, "2h30m"), (61, "1m1s"), (0, "0ms")];
        assert!(chosen.iter().all(|&(s, text)| exact(Duration::from_secs(s)) == text));
        assert_eq!(ago(1_000, 181_000), "3m");
        assert_eq!(ago(5_000, 1_000), "0s");
        assert_eq!(date(1_700_000_000_000), "2023-11-14 22:13:20 UTC");
    }
}
