//! The one parser of the durations that people type: `90s`, `2h30m`, `1.5h`, `2H`, and Slurm's `1:30:00` and `2-12`.

use std::time::Duration;

/// How errors begin if the text is a duration or a size, but might be meant in several units.
pub const UNCLEAR_UNIT: &str = "the unit is";

/// What `6M` means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CapitalM {
    /// For ages and other long times.
    Months,
    /// Minutes beside hours or seconds, as in `1H30M`. Otherwise it is an error.
    Unclear,
}

/// Parses a duration. A number without a unit is in seconds.
///
/// # Errors
/// The cause and the remedy.
pub fn parse(text: &str, capital_m: CapitalM) -> Result<Duration, String> {
    let text = text.trim();
    if let Some(seconds) = text.parse().ok().or_else(|| clock(text)) {
        return Ok(Duration::from_secs(seconds));
    }
    let small = humantime::parse_duration(&text.to_lowercase());
    let small = small.map_err(|_| "not a duration; write for example 90s, 15m, 2h or 3d")?;
    let units = || text.split(|letter: char| !letter.is_alphabetic());
    if !units().any(|unit| unit == "M") || units().any(|unit| unit.starts_with(['h', 'H', 's', 'S'])) {
        return Ok(small);
    }
    let months = humantime::parse_duration(text).ok().filter(|_| capital_m == CapitalM::Months);
    months.ok_or_else(|| format!("{UNCLEAR_UNIT} unclear, because M can be minutes or months; write m or months"))
}

/// The seconds of Slurm's `MINUTES:SECONDS`, `HOURS:MINUTES:SECONDS` and `DAYS-HOURS[:MINUTES[:SECONDS]]`.
fn clock(text: &str) -> Option<u64> {
    let units: &[u64] = match (text.matches('-').count(), text.matches(':').count()) {
        (0, 1) => &[60, 1],
        (0, 2) => &[3_600, 60, 1],
        (1, 0..=2) if text.split(':').next()?.contains('-') => &[86_400, 3_600, 60, 1],
        _ => return None,
    };
    let mut above = u64::MAX;
    let seconds = |(part, &unit): (&str, &u64)| {
        let seconds = u64::from(part.parse::<u32>().ok()?) * unit;
        (seconds < std::mem::replace(&mut above, unit)).then_some(seconds)
    };
    text.split(['-', ':']).zip(units).map(seconds).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spellings_of_slurm_and_kubernetes_are_read() {
        for (texts, seconds) in [
            (&["5400", "90m", "1h30m0s", "1.5h", "1H30M", "1h 30M", "90 Min", "1:30:00", "90:00", "0-1:30"][..], 5_400),
            (&["2d12h", "60H", "2-12", "2-12:00:00", "60:00:00", " 2D 12H "], 216_000),
        ] {
            for text in texts {
                assert_eq!(parse(text, CapitalM::Unclear), Ok(Duration::from_secs(seconds)), "{text}");
            }
        }
        for text in ["", ":", "1:60", "1-24", "1:2:3:4", "1:2-3", "-5", "2026-11-21", "1,5h"] {
            assert!(parse(text, CapitalM::Months).unwrap_err().starts_with("not a duration"), "{text}");
        }
    }

    #[test]
    fn a_capital_m_is_months_only_for_long_times() {
        assert_eq!(parse("6M", CapitalM::Months), parse("6months", CapitalM::Unclear));
        assert!(parse("5M", CapitalM::Unclear).unwrap_err().contains("minutes or months"));
    }
}
