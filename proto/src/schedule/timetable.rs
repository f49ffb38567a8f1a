//! The ticks of a cron pattern in a time zone. The zones are part of the program, so that all nodes compute the same
//! ticks whatever their operating system knows.

use std::ops::Range;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};

/// Maximum length of a pattern in bytes.
const PATTERN_MAX: usize = 256;

#[derive(Clone, Debug)]
pub struct Timetable {
    cron: Cron,
    zone: TimeZone,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    #[error("{0:?} is not a cron pattern: {1}")]
    Pattern(String, String),
    #[error("the range {range} ends before it begins, so it must be written as {parts}")]
    Backward { range: String, parts: String },
    #[error("the pattern is longer than {PATTERN_MAX} bytes, or is not ASCII")]
    Text,
    #[error("there is no time zone {0:?}")]
    Zone(String),
    #[error("{0:?} is not a date")]
    Date(String),
    #[error("{given:?} is not exactly one past tick of the schedule; a tick near it is {near}")]
    Tick { given: String, near: String },
}

impl TimeError {
    #[must_use]
    pub fn hint(&self) -> &'static str {
        match self {
            Self::Pattern(..) | Self::Text => {
                "write MINUTE HOUR DAY MONTH WEEKDAY, such as 0 2 * * * (in a shell, in quotes)"
            }
            Self::Backward { .. } => "correct the pattern",
            Self::Zone(_) => "use a name such as Europe/Berlin or UTC",
            Self::Tick { .. } => "give the date and the time of a tick",
            Self::Date(_) => "write it like 2027-03-01 or \"2027-03-01 14:30\"",
        }
    }
}

impl Timetable {
    /// # Errors
    /// The pattern or the zone is not valid.
    pub fn new(pattern: &str, zone: &str) -> Result<Self, TimeError> {
        if pattern.len() > PATTERN_MAX || !pattern.is_ascii() {
            return Err(TimeError::Text);
        }
        // With this rule, `0 1,2 * * *` is a list of fixed times, and does not run twice in a repeated hour.
        let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).build();
        let cron = parser.parse(pattern).map_err(|error| {
            if let Some((range, parts)) = backward_range(pattern) {
                return TimeError::Backward { range, parts };
            }
            let text = error.to_string();
            let why = text.split_once(": ").map_or(text.as_str(), |(_, why)| why).trim_end_matches('.');
            TimeError::Pattern(pattern.to_owned(), why.to_lowercase().replace(char::is_control, " "))
        })?;
        Ok(Self { cron, zone: find_zone(zone)? })
    }

    /// Converts a date, or a date and a time, in a zone to milliseconds since 1970.
    ///
    /// # Errors
    /// The text or the zone is not valid.
    pub fn parse_time(text: &str, zone: &str) -> Result<u64, TimeError> {
        let zone = find_zone(zone)?;
        let local = || zone.to_timestamp(text.parse().ok()?).ok();
        let time = text.parse::<Timestamp>().ok().or_else(local);
        time.and_then(|time| u64::try_from(time.as_millisecond()).ok()).ok_or_else(|| TimeError::Date(text.to_owned()))
    }

    /// The only tick in `span`, which must be in the past. `text` is how the user has written that span.
    ///
    /// # Errors
    /// It has no such tick, or several.
    pub fn find_tick(&self, text: &str, span: Range<u64>, now_unix_ms: u64) -> Result<u64, TimeError> {
        let time = span.start;
        let next: Vec<u64> = self.after(time.saturating_sub(1)).take(2).collect();
        let is_meant = |tick: &u64| span.contains(tick);
        match next.iter().copied().filter(is_meant).collect::<Vec<_>>()[..] {
            [tick] if tick <= now_unix_ms => Ok(tick),
            _ => {
                let past = self.until(next.first().map_or(time, |&tick| tick).min(now_unix_ms)).next();
                let near = past.or(next.first().copied()).map(|tick| self.rfc3339(tick)).unwrap_or_default();
                Err(TimeError::Tick { given: text.to_owned(), near })
            }
        }
    }

    /// The name of the zone in its usual spelling.
    #[must_use]
    pub fn zone(&self) -> &str {
        self.zone.iana_name().unwrap_or("UTC")
    }

    #[must_use]
    pub fn words(&self) -> String {
        self.cron.describe().trim_end_matches('.').replace("At every ", "Every ")
    }

    /// A time as the clocks of the zone show it.
    #[must_use]
    pub fn local(&self, unix_ms: u64) -> String {
        self.zoned(unix_ms).map(|time| time.strftime("%a %F %T %Z").to_string()).unwrap_or_default()
    }

    /// A time in the format of RFC 3339, with the offset of the zone.
    #[must_use]
    pub fn rfc3339(&self, unix_ms: u64) -> String {
        self.zoned(unix_ms).map(|time| time.strftime("%FT%T%:z").to_string()).unwrap_or_default()
    }

    /// The ticks that are later than `unix_ms`, the earliest first.
    pub fn after(&self, unix_ms: u64) -> impl Iterator<Item = u64> + '_ {
        let mut last = unix_ms;
        std::iter::from_fn(move || {
            let next = self.cron.find_next_occurrence(&self.zoned(last)?, false).ok()?;
            last = unix_ms_of(&next).filter(|&next| next > last)?;
            Some(last)
        })
    }

    /// The ticks that are not later than `unix_ms`, the latest first.
    pub fn until(&self, unix_ms: u64) -> impl Iterator<Item = u64> + '_ {
        let mut last = (unix_ms / 1_000).saturating_add(1).saturating_mul(1_000);
        std::iter::from_fn(move || {
            let previous = self.cron.find_previous_occurrence(&self.zoned(last)?, false).ok()?;
            last = unix_ms_of(&previous).filter(|&previous| previous < last)?;
            Some(last)
        })
    }

    /// Ticks are whole seconds, so this drops the milliseconds.
    fn zoned(&self, unix_ms: u64) -> Option<ZonedDateTime> {
        let time = Timestamp::from_second(i64::try_from(unix_ms / 1_000).ok()?).ok()?;
        Some(time.to_zoned_datetime(self.zone.clone()))
    }
}

/// The first range such as `FRI-MON` or `22-2`, and the two ranges that mean the same.
fn backward_range(pattern: &str) -> Option<(String, String)> {
    const MONTHS: &str = "JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC";
    const FIELDS: [(usize, usize, &str); 6] =
        [(0, 59, ""), (0, 59, ""), (0, 23, ""), (1, 31, ""), (1, 12, MONTHS), (0, 6, "SUN MON TUE WED THU FRI SAT")];
    let fields: Vec<&str> = pattern.split_whitespace().collect();
    let limits = &FIELDS[usize::from(fields.len() == 5)..];
    let mut ranges = fields.iter().zip(limits).flat_map(|(field, limits)| field.split(',').map(move |it| (it, limits)));
    ranges.find_map(|(range, &(min, max, names))| {
        let range = range.split('/').next()?.trim_start_matches('+').to_uppercase();
        let (from, to) = range.split_once('-').filter(|(_, to)| *to != "SUN")?;
        let named = |text: &str| Some(min + names.split_whitespace().position(|name| name == text)?);
        let number = |text: &str| named(text).or(text.parse().ok()).filter(|number| (min..=max).contains(number));
        let (first, last) = (number(from)?, number(to)?);
        let name = |at: usize| named(from).and(names.split(' ').nth(at - min)).map_or(at.to_string(), str::to_owned);
        let part = |from, to| if from == to { name(from) } else { format!("{}-{}", name(from), name(to)) };
        (first > last).then(|| (range.clone(), format!("{},{}", part(first, max), part(min, last))))
    })
}

/// # Errors
/// There is no zone with this name.
pub fn find_zone(name: &str) -> Result<TimeZone, TimeError> {
    let zone = TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown());
    zone.ok_or_else(|| TimeError::Zone(name.chars().take(PATTERN_MAX).collect()))
}

fn unix_ms_of(time: &ZonedDateTime) -> Option<u64> {
    u64::try_from(time.timestamp().as_millisecond()).ok()
}
