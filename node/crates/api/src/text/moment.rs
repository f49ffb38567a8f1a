//! The one reader of the times that people type, such as `2027-03-01 9:00`, `tomorrow 6pm`, `1 Mar 23:59 AoE`, `+2h` and
//! `3d ago`. It refuses what could mean two times.

use std::ops::Range;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, TimeZone};
use proto::schedule::{TimeError, find_zone};

use super::duration::{self, CapitalM};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
const MONTHS: &str = "january february march april may june july august september october november december";
/// 1970 began on a Thursday.
const WEEKDAYS: &str = "thursday friday saturday sunday monday tuesday wednesday";
const NO_TIME: &str = "not a time; write for example \"2027-03-01 09:00\", \"tomorrow 18:00\", +2h, \"3d ago\" or now";

/// What a date without a time of day means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WholeDay {
    /// Its first moment, or now if it has begun.
    Start,
    End,
}

/// Whether `monday` and `1 March` mean the last such day or the next one. Today counts for both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tense {
    Past,
    Future,
}

/// The day, the minute or the second that a text names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeSpan {
    /// In milliseconds since 1970.
    pub range: Range<u64>,
    pub is_day: bool,
}

/// The clocks of a time zone.
#[derive(Clone, Debug)]
pub struct WallClock(TimeZone);

/// The parts of a text. Its *civil* times are the readings of a clock, counted like UTC in milliseconds since 1970.
#[derive(Default)]
struct TypedTime {
    numbers: Vec<String>,
    has_dots: bool,
    month: Option<i64>,
    weekday: Option<i64>,
    days_ahead: Option<i64>,
    of_day_ms: Option<i64>,
    has_seconds: bool,
    offset_ms: Option<i64>,
    zone: Option<WallClock>,
    abbreviation: Option<String>,
}

impl WallClock {
    /// # Errors
    /// There is no such zone.
    pub fn new(zone: &str) -> Result<Self, TimeError> {
        find_zone(zone).map(Self)
    }

    #[must_use]
    pub fn utc() -> Self {
        Self(TimeZone::UTC)
    }

    #[must_use]
    pub fn zone(&self) -> &str {
        self.0.iana_name().unwrap_or("UTC")
    }

    /// A time such as `Mon 2027-03-01 09:00 CET`, which [`Self::parse`] reads again.
    #[must_use]
    pub fn show(&self, unix_ms: u64) -> String {
        let Ok(time) = Timestamp::from_millisecond(unix_ms.cast_signed()) else { return String::new() };
        time.to_zoned_datetime(self.0.clone()).strftime("%a %F %T %Z").to_string().replacen(":00 ", " ", 1)
    }

    /// Reads the start or the end of something that is planned. Returns milliseconds since 1970.
    ///
    /// # Errors
    /// The cause and the remedy.
    pub fn parse(&self, text: &str, now_unix_ms: u64, whole_day: WholeDay) -> Result<u64, String> {
        let TimeSpan { range, is_day } = self.span(text, now_unix_ms, Tense::Future)?;
        Ok(match whole_day {
            WholeDay::End if is_day => range.end,
            WholeDay::Start if is_day && range.contains(&now_unix_ms) => now_unix_ms,
            _ => range.start,
        })
    }

    /// # Errors
    /// The cause and the remedy.
    pub fn span(&self, text: &str, now_unix_ms: u64, tense: Tense) -> Result<TimeSpan, String> {
        if let Some(later_ms) = from_now(text.trim()) {
            let start = now_unix_ms.saturating_add_signed(later_ms?);
            return Ok(TimeSpan { range: start..start.saturating_add(1_000), is_day: false });
        }
        let typed = TypedTime::read(&text.to_lowercase()).ok_or(NO_TIME)?;
        if typed.offset_ms.is_some() && (typed.abbreviation.is_some() || typed.zone.is_some()) {
            return Err(NO_TIME.to_owned());
        }
        let clock = typed.zone.as_ref().unwrap_or(self);
        let now = now_unix_ms.cast_signed();
        let civil_now = typed.offset_ms.map(|offset| now + offset).or_else(|| clock.civil(now)).ok_or(NO_TIME)?;
        let day = typed.day(civil_now - civil_now.rem_euclid(DAY_MS), tense)?;
        let instant = |civil: i64| match typed.offset_ms {
            Some(offset) => Ok(civil - offset),
            None if typed.of_day_ms.is_none() && typed.abbreviation.is_none() => clock.first_instant(civil),
            None => clock.only_instant(civil, typed.abbreviation.as_deref()),
        };
        let start = instant(day + typed.of_day_ms.unwrap_or(0))?;
        let end = match typed.of_day_ms {
            None => instant(day + DAY_MS)?,
            Some(_) => start + if typed.has_seconds { 1_000 } else { MINUTE_MS },
        };
        let range = start.max(0).cast_unsigned()..end.max(0).cast_unsigned();
        Ok(TimeSpan { range, is_day: typed.of_day_ms.is_none() })
    }

    fn civil(&self, unix_ms: i64) -> Option<i64> {
        civil_ms(self.0.to_datetime(Timestamp::from_millisecond(unix_ms).ok()?))
    }

    /// In some zones, the clocks skip or repeat midnight.
    fn first_instant(&self, civil: i64) -> Result<i64, String> {
        let found = self.0.to_ambiguous_timestamp(date_time(civil)?).compatible();
        found.map(Timestamp::as_millisecond).map_err(|_| NO_TIME.to_owned())
    }

    fn only_instant(&self, civil: i64, abbreviation: Option<&str>) -> Result<i64, String> {
        let zone = self.zone();
        let offsets = match self.0.to_ambiguous_timestamp(date_time(civil)?).offset() {
            AmbiguousOffset::Unambiguous { offset } => vec![offset],
            AmbiguousOffset::Fold { before, after } => vec![before, after],
            _ => return Err(format!("the clocks of {zone} skip this time; write an earlier or a later one")),
        };
        let mut all = Vec::from_iter(offsets.iter().map(|offset| civil - i64::from(offset.seconds()) * 1_000));
        let shown = |at: i64| self.show(at.cast_unsigned());
        all.retain(|&at| abbreviation.is_none_or(|it| shown(at).to_lowercase().ends_with(&format!(" {it}"))));
        match all[..] {
            [at] => Ok(at),
            [first, second, ..] => {
                Err(format!("{zone} has this time twice; write \"{}\" or \"{}\"", shown(first), shown(second)))
            }
            [] => Err(format!(
                "{} is not the time of {zone} on that day; write an offset such as -05:00, or a zone such as Asia/Tokyo",
                abbreviation.unwrap_or_default().to_uppercase()
            )),
        }
    }
}

/// The milliseconds of `now`, `+2h`, `now+2h`, `in 2 hours`, `-2h` and `2 hours ago`. `None` for other texts.
fn from_now(text: &str) -> Option<Result<i64, String>> {
    let small = text.to_ascii_lowercase();
    if small == "now" {
        return Some(Ok(0));
    }
    let after = |starts: &[&str]| starts.iter().find(|it| small.starts_with(**it)).map(|start| &text[start.len()..]);
    let ago = small.strip_suffix(" ago").map(|length| &text[..length.len()]);
    let (sign, length) = match after(&["now+", "now +", "+", "in "]) {
        Some(length) => (1, length),
        None => (-1, after(&["now-", "now -", "-"]).or(ago)?),
    };
    if !length.contains(char::is_alphabetic) {
        return Some(Err("the unit is missing; write for example +30m or +2h".to_owned()));
    }
    let length = duration::parse(length, CapitalM::Unclear);
    Some(length.map(|length| sign * i64::try_from(length.as_millis()).unwrap_or(i64::MAX)))
}

fn civil_ms(time: DateTime) -> Option<i64> {
    TimeZone::UTC.to_timestamp(time).ok().map(Timestamp::as_millisecond)
}

fn date_time(civil: i64) -> Result<DateTime, String> {
    Ok(TimeZone::UTC.to_datetime(Timestamp::from_millisecond(civil).map_err(|_| NO_TIME)?))
}

fn number(text: &str) -> Option<i64> {
    text.parse::<u16>().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit())).map(i64::from)
}

/// The index of the name that `word` abbreviates.
fn position(names: &str, word: &str) -> Option<i64> {
    (0..).zip(names.split(' ')).find(|(_, name)| word.len() >= 3 && name.starts_with(word)).map(|(at, _)| at)
}

/// Fails if the text has this part twice.
fn once<T>(part: &mut Option<T>, value: T) -> Option<()> {
    part.replace(value).is_none().then_some(())
}

impl TypedTime {
    fn read(text: &str) -> Option<Self> {
        let text = text.replace("a.m.", "am").replace("p.m.", "pm").replace(',', " ");
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ").replace(" am", "am").replace(" pm", "pm");
        let mut typed = Self::default();
        for word in text.replace("america/", " america/").split_whitespace() {
            match word.split_once('t').filter(|(date, time)| date.len() == 10 && time.contains(':')) {
                Some((date, time)) => typed.add_date(date).and_then(|()| typed.add_clock(time))?,
                None => typed.add(word)?,
            }
        }
        let has_day = !typed.numbers.is_empty() || typed.days_ahead.or(typed.weekday).is_some();
        (has_day || typed.of_day_ms.is_some()).then_some(typed)
    }

    fn add(&mut self, word: &str) -> Option<()> {
        let is_clock = word.contains(':') || word.ends_with("am") || word.ends_with("pm");
        match word {
            "at" => Some(()),
            "today" => once(&mut self.days_ahead, 0),
            "yesterday" => once(&mut self.days_ahead, -1),
            "tomorrow" => once(&mut self.days_ahead, 1),
            "noon" => self.add_clock("12:00"),
            "aoe" => self.add_offset("-12"),
            "z" | "utc" | "gmt" => self.add_offset("+0"),
            _ if word.starts_with(['+', '-']) => self.add_offset(word),
            _ if word.starts_with("utc") || word.starts_with("gmt") => self.add_offset(&word[3..]),
            _ if word.starts_with(|c: char| c.is_ascii_digit()) && is_clock => self.add_clock(word),
            _ if word.contains(|c: char| c.is_ascii_digit()) => self.add_date(word),
            _ if word.contains('/') => once(&mut self.zone, WallClock::new(word).ok()?),
            _ if position(MONTHS, word.trim_end_matches('.')).is_some() => self.add_date(word),
            _ => match position(WEEKDAYS, word.trim_end_matches('.')) {
                Some(weekday) => once(&mut self.weekday, weekday),
                None => once(&mut self.abbreviation, word.to_owned()).filter(|()| (3..=4).contains(&word.len())),
            },
        }
    }

    fn add_date(&mut self, word: &str) -> Option<()> {
        self.has_dots |= word.contains('.');
        for part in word.split(['-', '/', '.']).filter(|part| !part.is_empty()) {
            let digits = ["st", "nd", "rd", "th"].iter().find_map(|end| part.strip_suffix(end)).unwrap_or(part);
            match position(MONTHS, part) {
                Some(month) => once(&mut self.month, month + 1)?,
                None => self.numbers.push(number(digits).map(|_| digits.to_owned())?),
            }
        }
        Some(())
    }

    fn add_clock(&mut self, word: &str) -> Option<()> {
        let (clock, end) =
            word.split_at(word.find(|c: char| c.is_alphabetic() || "+-".contains(c)).unwrap_or(word.len()));
        let whole_seconds = clock.split_once('.').filter(|(it, _)| it.len() >= 7).map_or(clock, |(whole, _)| whole);
        let parts = whole_seconds.split(':').map(number).collect::<Option<Vec<_>>>()?;
        self.has_seconds = parts.len() == 3;
        let (hour, seconds) = match parts[..] {
            [hour] => (hour, 0),
            [hour, minute @ 0..60] => (hour, minute * 60),
            [hour, minute @ 0..60, second @ 0..60] => (hour, minute * 60 + second),
            _ => return None,
        };
        let hour = match end {
            "am" | "pm" if !(1..=12).contains(&hour) => return None,
            "am" => hour % 12,
            "pm" => hour % 12 + 12,
            "" => hour,
            zone => self.add(zone).map(|()| hour)?,
        };
        once(&mut self.of_day_ms, Some(hour * HOUR_MS + seconds * 1_000).filter(|&ms| ms <= DAY_MS)?)
    }

    fn add_offset(&mut self, word: &str) -> Option<()> {
        let digits = word.strip_prefix(['+', '-'])?;
        let compact = || digits.split_at_checked(2).filter(|_| digits.len() == 4);
        let (hours, minutes) = digits.split_once(':').or_else(compact).unwrap_or((digits, "0"));
        let ms = number(hours).filter(|&it| it <= 14)? * HOUR_MS + number(minutes).filter(|&it| it < 60)? * MINUTE_MS;
        once(&mut self.offset_ms, if word.starts_with('-') { -ms } else { ms })
    }

    /// The civil time at which its day begins.
    fn day(&self, today: i64, tense: Tense) -> Result<i64, String> {
        let is_weekday = |day: &i64| self.weekday.is_none_or(|weekday| (day / DAY_MS) % 7 == weekday);
        let has_date = !self.numbers.is_empty() || self.month.is_some();
        let day = match self.days_ahead {
            Some(_) if has_date => return Err(NO_TIME.to_owned()),
            Some(days) => today + days * DAY_MS,
            None if has_date => self.date(today, tense)?,
            None if tense == Tense::Past => (0..7).map(|days| today - days * DAY_MS).find(is_weekday).ok_or(NO_TIME)?,
            None => (0..7).map(|days| today + days * DAY_MS).find(is_weekday).ok_or(NO_TIME)?,
        };
        Some(day).filter(is_weekday).ok_or_else(|| "that date is on another weekday; correct one of them".to_owned())
    }

    fn date(&self, today: i64, tense: Tense) -> Result<i64, String> {
        let of = |year: i64, month: i64, day: i64| {
            civil_ms(Date::new(year.try_into().ok()?, month.try_into().ok()?, day.try_into().ok()?).ok()?.into())
        };
        let numbers: Vec<i64> = self.numbers.iter().filter_map(|it| number(it)).collect();
        let found = match (self.month, &numbers[..]) {
            (Some(month), &[year @ 1970..=9999, day] | &[day, year @ 1970..=9999])
            | (None, &[year @ 1970..=9999, month, day]) => of(year, month, day),
            (Some(month), &[day]) => {
                let about = 1970 + today / DAY_MS / 366;
                let mut near = (about - 1..about + 3).filter_map(|year| of(year, month, day));
                if tense == Tense::Past { near.rfind(|&it| it <= today) } else { near.find(|&it| it >= today) }
            }
            (None, &[day, month, year @ 1970..=9999]) if self.has_dots || day > 12 || day == month => {
                of(year, month, day)
            }
            (None, &[month, day @ 13..=31, year @ 1970..=9999]) => of(year, month, day),
            (None, &[first, second, year @ 1970..=9999]) => {
                let both = format!("{year}-{second:02}-{first:02} or {year}-{first:02}-{second:02}");
                return Err(format!("the day and the month could be in either order; write {both}"));
            }
            _ => return Err(NO_TIME.to_owned()),
        };
        found
            .ok_or_else(|| "the calendar has no such day; write the year, the month and the day: 2027-03-01".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Friday, 2027-02-26 23:30 UTC. In Berlin, Saturday has begun.
    const NOW: u64 = 1_803_684_600_000;

    fn in_berlin(text: &str, whole_day: WholeDay) -> Result<String, String> {
        let at = WallClock::new("Europe/Berlin").unwrap().parse(text, NOW, whole_day)?;
        Ok(WallClock::new("UTC").unwrap().show(at))
    }

    #[test]
    fn the_usual_spellings_of_one_time_are_equal() {
        for text in [
            "2027-03-01 18:00",
            " 2027-03-01T18:00:00 ",
            "2027-03-01T17:00:00.000Z",
            "2027-03-01T12:00-05:00",
            "2027/3/1 6pm",
            "01.03.2027 18:00",
            "1 March 2027, 17:00 UTC",
            "Mar 1st at 6:00\u{202f}PM",
            "1-Mar-2027 05:00 AoE",
            "monday 12:00 America/New_York",
            "Mon 2027-03-01 18:00 CET",
            "+2d17h30m",
        ] {
            assert_eq!(in_berlin(text, WholeDay::End).as_deref(), Ok("Mon 2027-03-01 17:00 UTC"), "{text}");
        }
    }

    #[test]
    fn days_are_those_of_the_zone() {
        assert_eq!(in_berlin("tomorrow", WholeDay::Start).as_deref(), Ok("Sat 2027-02-27 23:00 UTC"));
        assert_eq!(in_berlin("today", WholeDay::Start).as_deref(), Ok("Fri 2027-02-26 23:30 UTC"));
        assert_eq!(in_berlin("9:00", WholeDay::End).as_deref(), Ok("Sat 2027-02-27 08:00 UTC"));
        assert_eq!(in_berlin("2027-03-28", WholeDay::End).as_deref(), Ok("Sun 2027-03-28 22:00 UTC"));
        assert_eq!(in_berlin("2027-10-31 02:30 CEST", WholeDay::End).as_deref(), Ok("Sun 2027-10-31 00:30 UTC"));
    }

    #[test]
    fn a_past_day_is_a_whole_day_of_the_zone() {
        let span = |zone: &str, text: &str| {
            let range = WallClock::new(zone).unwrap().span(text, NOW, Tense::Past).unwrap().range;
            (WallClock::utc().show(range.start), (range.end - range.start).cast_signed())
        };
        for (zone, text, start, length) in [
            ("Europe/Berlin", "today", "Fri 2027-02-26 23:00 UTC", DAY_MS),
            ("Europe/Berlin", "yesterday", "Thu 2027-02-25 23:00 UTC", DAY_MS),
            ("UTC", "monday", "Mon 2027-02-22 00:00 UTC", DAY_MS),
            ("UTC", "1 March", "Sun 2026-03-01 00:00 UTC", DAY_MS),
            ("Europe/Berlin", "2026-10-25", "Sat 2026-10-24 22:00 UTC", 25 * HOUR_MS),
            ("America/Santiago", "2026-09-06", "Sun 2026-09-06 04:00 UTC", 23 * HOUR_MS),
            ("Asia/Tokyo", "2027-01-05 21:00", "Tue 2027-01-05 12:00 UTC", MINUTE_MS),
            ("UTC", "2 hours ago", "Fri 2027-02-26 21:30 UTC", 1_000),
        ] {
            assert_eq!(span(zone, text), (start.to_owned(), length), "{text}");
        }
    }

    #[test]
    fn an_unclear_or_impossible_time_is_refused() {
        for (text, cause) in [
            ("01/03/2027", "write 2027-03-01 or 2027-01-03"),
            ("2027-03-28 02:30", "skip this time"),
            ("2027-10-31 02:30", "02:30 CEST\" or"),
            ("2027-03-01 09:00 EST", "EST is not the time of Europe/Berlin"),
            ("Tue 2027-03-01", "another weekday"),
            ("2027-02-30", "no such day"),
            ("+90", "unit is missing"),
            ("01.03.27", "not a time"),
            ("25:00", "not a time"),
            ("9", "not a time"),
            ("", "not a time"),
        ] {
            assert!(in_berlin(text, WholeDay::Start).is_err_and(|why| why.contains(cause)), "{text}");
        }
    }
}
