//! Parsers for values on the command line and in `config.toml`. Each parser returns the value, or one line with the
//! problem and the correct format. clap adds the name of the option.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use proto::ByteSize;
use proto::model::place::EndPoint;
use proto::version::{Pattern, Reference, VersionError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::ErrorBody;
use crate::submit::{
    CPU_MILLI_MAX, DependencyInfo, GPU_MEMORY_MAX, GPUS_MAX, MEMORY_MAX, PRIORITY_MAX, SignalInfo, TIMEOUT_MAX_S,
    check_label, check_project, check_variable, parse_array,
};
use crate::text::duration::{CapitalM, UNCLEAR_UNIT};
use crate::version::{AssetKind, InputRequest, is_mlflow_reference};

/// A smaller size needs a unit. Slurm would mean megabytes by it, and people often mean gigabytes.
const BARE_SIZE_MIN: ByteSize = ByteSize(16 << 20);
/// A shorter age of files needs a unit, because people mean days or hours by it.
const BARE_AGE_MIN_S: u64 = 3_600;

/// Key and value of `KEY=VALUE`.
pub type Pair = (String, String);

/// Parses a number of CPUs such as `0.5`, `4`, or `500m` as in Kubernetes. Returns thousandths.
pub fn cpus(text: &str) -> Result<u32, String> {
    let refuse = || format!("not a number of CPUs; write for example 0.5 or 4, at most {}", CPU_MILLI_MAX / 1_000);
    let digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    if let Some(milli) = text.trim().strip_suffix('m').filter(|milli| digits(milli)) {
        return milli.parse().ok().filter(|milli| (1..=CPU_MILLI_MAX).contains(milli)).ok_or_else(refuse);
    }
    let (whole, fraction) = text.trim().split_once('.').unwrap_or((text.trim(), ""));
    if (whole.is_empty() && fraction.is_empty()) || !digits(whole) || !digits(fraction) {
        return Err(refuse());
    }
    if fraction.len() > 3 {
        return Err("CPUs are counted in thousandths; write at most three decimals".to_owned());
    }
    let whole: u32 = if whole.is_empty() { 0 } else { whole.parse().map_err(|_| refuse())? };
    let thousandths: u32 = format!("{fraction:0<3}").parse().map_err(|_| refuse())?;
    let milli = whole.checked_mul(1_000).and_then(|milli| milli.checked_add(thousandths)).ok_or_else(refuse)?;
    match milli {
        0 => Err("a job needs more than 0 CPUs; write for example 0.5 or 4".to_owned()),
        1..=CPU_MILLI_MAX => Ok(milli),
        _ => Err(refuse()),
    }
}

/// Like [`cpus`], for the CPUs that a node offers.
pub fn offered_cpus(text: &str) -> Result<u32, String> {
    if text.trim().parse::<f64>() == Ok(0.0) {
        return Err("a node offers more than 0 CPUs; to accept no new jobs, use: fnode pause".to_owned());
    }
    cpus(text)
}

/// Parses a size of memory greater than zero.
pub fn memory(text: &str) -> Result<ByteSize, String> {
    bounded_size(text, MEMORY_MAX, BARE_SIZE_MIN)
}

/// Parses a size of GPU memory greater than zero.
pub fn gpu_memory(text: &str) -> Result<ByteSize, String> {
    bounded_size(text, GPU_MEMORY_MAX, BARE_SIZE_MIN)
}

/// Parses a share of a GPU. Returns bytes.
pub fn gpu_share(text: &str) -> Result<u64, String> {
    match text.trim() {
        text if text.ends_with('%') || text.parse::<f64>().is_ok_and(|number| number <= 1.0) => {
            Err("a share is a size of memory; write for example 6GiB, or none for whole GPUs".to_owned())
        }
        text => gpu_memory(text).map(|size| size.0),
    }
}

pub fn gpu_model(text: &str) -> Result<String, String> {
    crate::submit::check_gpu_model(text).map(|()| text.to_owned()).map_err(|error| error.hint)
}

pub fn gpu_vendor(text: &str) -> Result<String, String> {
    crate::submit::check_gpu_vendor(text).map(|()| text.to_owned()).map_err(|error| error.hint)
}

/// Parses a size of files greater than zero.
pub fn size(text: &str) -> Result<ByteSize, String> {
    bounded_size(text, ByteSize(u64::MAX), BARE_SIZE_MIN)
}

/// Parses bytes per second.
pub fn rate(text: &str, min: ByteSize) -> Result<ByteSize, String> {
    match bounded_size(text, ByteSize(u64::MAX), min)? {
        rate if rate < min => Err(format!("write a size of at least {min} per second")),
        rate => Ok(rate),
    }
}

/// Parses a maximum size. Unlike for [`size`], zero is allowed.
pub fn size_or_zero(text: &str) -> Result<ByteSize, String> {
    if text.trim() == "0" { Ok(ByteSize(0)) } else { size(text) }
}

fn bounded_size(text: &str, max: ByteSize, bare_min: ByteSize) -> Result<ByteSize, String> {
    // clap prints the option and the text before this message.
    let size: ByteSize = text.parse().map_err(|_| "not a size; write for example 512MiB or 16GiB".to_owned())?;
    if size.0 == 0 {
        return Err("the size is zero; leave out the option if you have no requirement".to_owned());
    }
    if size < bare_min && !text.contains(char::is_alphabetic) {
        return Err(format!("{UNCLEAR_UNIT} missing; write for example {0}MiB or {0}GiB", text.trim()));
    }
    if size > max { Err(format!("more than any machine has; at most {max}")) } else { Ok(size) }
}

/// Parses a number of GPUs.
pub fn gpus(text: &str) -> Result<u32, String> {
    match text.trim().parse::<u32>() {
        Ok(count @ 0..=GPUS_MAX) => Ok(count),
        _ if !text.trim().is_empty() && text.trim().bytes().all(|byte| byte.is_ascii_digit()) => {
            Err(format!("more than any machine has; write at most {GPUS_MAX}"))
        }
        _ => Err(format!("not a number of GPUs; write 0 to {GPUS_MAX}")),
    }
}

/// Parses a duration greater than zero: `90s`, `2h30m`, `3d`, `1:30:00`. A number without a unit is in seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    bounded_duration(text, CapitalM::Unclear, TIMEOUT_MAX_S)
}

/// Like [`duration`], for times that may be months long: `6M`.
pub fn period(text: &str) -> Result<Duration, String> {
    bounded_duration(text, CapitalM::Months, TIMEOUT_MAX_S)
}

fn bounded_duration(text: &str, capital_m: CapitalM, max_s: u64) -> Result<Duration, String> {
    let length = crate::text::duration::parse(text, capital_m)?;
    if length.is_zero() {
        return Err("the duration must not be zero; write for example 90s, 15m, 2h or 3d".to_owned());
    }
    if length.as_secs() > max_s {
        return Err(format!("the duration is longer than {} days", max_s / 86_400));
    }
    Ok(length)
}

/// Parses the lifetime of a machine. It needs a unit, because Slurm reads `240` as minutes.
pub fn lifetime(text: &str) -> Result<Duration, String> {
    match text.trim().parse::<u64>() {
        Ok(number) => Err(format!("{UNCLEAR_UNIT} missing; write for example {number}m or {number}h")),
        Err(_) => duration(text),
    }
}

/// A lab may keep its results for decades.
const AGE_MAX_S: u64 = 100 * TIMEOUT_MAX_S;

/// Parses the age of files to remove. It needs a unit, because a user who writes `30` may mean days.
pub fn age(text: &str) -> Result<Duration, String> {
    match text.trim().parse::<u64>() {
        Ok(number) => Err(format!("{UNCLEAR_UNIT} missing; write for example {number}d or {number}h")),
        Err(_) => bounded_duration(text, CapitalM::Months, AGE_MAX_S),
    }
}

/// Like [`age`], for a setting. A large number is in seconds, unless it looks like days, as 3650 does.
pub fn retention(text: &str) -> Result<Duration, String> {
    if text
        .trim()
        .parse()
        .is_ok_and(|seconds: u64| seconds >= BARE_AGE_MIN_S && (seconds.is_multiple_of(60) || seconds >= 86_400))
    {
        bounded_duration(text, CapitalM::Months, AGE_MAX_S)
    } else {
        age(text)
    }
}

/// For a setting of a node, which starts even if the unit is unclear. Returns the text if it has no other mistake.
pub fn setting<T>(text: &str, parse: fn(&str) -> Result<T, String>) -> Result<String, String> {
    parse(text).err().filter(|why| !why.starts_with(UNCLEAR_UNIT)).map_or_else(|| Ok(text.to_owned()), Err)
}

/// Parses an environment variable `KEY=VALUE`.
pub fn variable(text: &str) -> Result<Pair, String> {
    let (key, value) = text.split_once('=').ok_or("there is no =; write KEY=VALUE")?;
    check_variable(key).map_err(line)?;
    if value.contains('\0') {
        return Err("the value holds a NUL byte".to_owned());
    }
    Ok((key.to_owned(), value.to_owned()))
}

/// Parses the key of a cached result, or the beginning of one.
pub fn cache_key(text: &str) -> Result<String, String> {
    let is_key = (4..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_key {
        Ok(text.to_lowercase())
    } else {
        Err("write 4 to 64 hexadecimal digits of the key, as shown by fnode cache list".to_owned())
    }
}

/// Parses the URL of an object store. `local://` from old configurations is also accepted.
pub fn end_point(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Err("the value is empty; write for example s3://BUCKET/PREFIX, or leave out the option".to_owned());
    }
    EndPoint::parse(text).map(|_| text.to_owned())
}

/// Parses a fraction greater than 0 and at most 1.
pub fn fraction(text: &str) -> Result<f64, String> {
    let fraction = text.parse::<f64>().ok().filter(|fraction| *fraction > 0.0 && *fraction <= 1.0);
    fraction.ok_or_else(|| "write a number greater than 0 and at most 1, for example 0.1".to_owned())
}

/// Parses the name of a secret. It must be a valid name of an environment variable.
pub fn secret_name(text: &str) -> Result<String, String> {
    crate::submit::check_secret(text).map_err(line)?;
    Ok(text.to_owned())
}

/// The path at which a value of `--input` appears. Several can be in place, so each of them stands for itself.
pub fn job_input_path(text: &str) -> Result<String, String> {
    let input = proto::pipeline::StepInput::parse(text)?;
    if input.step.is_empty() {
        return Err("the job is missing; write for example prepare or data=prepare".to_owned());
    }
    if input.is_in_place() {
        return Ok(text.to_owned());
    }
    proto::version::check_paths(&[input.with_files(proto::ContentId([0; 32]))]).map_err(|error| error.to_string())?;
    Ok(input.path)
}

/// Parses a label `KEY=VALUE` of a node.
pub fn label(text: &str) -> Result<Pair, String> {
    let (key, value) = text.split_once('=').ok_or_else(|| "there is no =; write KEY=VALUE".to_owned())?;
    check_label(key, value).map_err(line)?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Parses a required label `KEY=VALUE` or `KEY`.
pub fn required_label(text: &str) -> Result<Pair, String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    check_label(key, value).map_err(line)?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Parses the name of a project.
pub fn project(text: &str) -> Result<String, String> {
    check_project(text).map_err(line)?;
    Ok(text.to_owned())
}

/// Parses the indices of an array.
pub fn array(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("there are no indices; write for example 1-1000 or 1,5,7-9".to_owned());
    }
    let (indices, limit) = parse_array(text).map_err(line)?;
    Ok(limit.map_or_else(|| indices.to_string(), |limit| format!("{indices}%{limit}")))
}

/// Parses a dependency `JOB` or `JOB:TRIGGER`.
pub(super) fn job(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("give the id or the name of a job".to_owned()) } else { Ok(text.to_owned()) }
}

pub(super) fn after(text: &str) -> Result<DependencyInfo, String> {
    let (job, trigger) = text.split_once(':').unwrap_or((text, "all_succeeded"));
    let known = "all_succeeded, all_failed, all_done, one_succeeded, one_failed or one_done";
    let trigger = word(trigger, known).map_err(|hint| format!("{trigger:?} is not a trigger; {hint}"))?;
    if job.is_empty() {
        return Err("there is no job before the colon; write JOB or JOB:TRIGGER".to_owned());
    }
    Ok(DependencyInfo { job: job.to_owned(), trigger })
}

/// Parses a Python version such as `3.11`.
pub fn python(text: &str) -> Result<String, String> {
    let digits = |part: &str| !part.is_empty() && part.len() <= 3 && part.bytes().all(|byte| byte.is_ascii_digit());
    match text.split_once('.') {
        Some((major, minor)) if digits(major) && digits(minor) => Ok(text.to_owned()),
        _ => Err("not a Python version; write major and minor version, for example 3.11, or use --active-env for your own environment".to_owned()),
    }
}

/// Parses `[PATH=]REFERENCE[:PATTERN]`. A pattern may contain `=`, as in `year=2026`.
pub(super) fn input(kind: AssetKind, text: &str) -> Result<InputRequest, String> {
    let (path, rest) = text.split_once('=').filter(|(path, _)| !path.contains(':')).unwrap_or(("", text));
    let colon = rest.match_indices(':').nth(usize::from(is_mlflow_reference(rest) || rest.contains("://")));
    let (reference, selected) = colon.map_or((rest, ""), |(at, _)| (&rest[..at], &rest[at + 1..]));
    if reference.starts_with(crate::version::hub::SCHEME) {
        crate::version::hub::HubAddress::parse(reference)?;
    } else if reference.contains("://") {
        return Err(format!(
            "a job takes no such URL; add it first with: fnode {} add NAME URL",
            proto::version::AssetKind::from(kind)
        ));
    } else if !is_mlflow_reference(reference) {
        Reference::parse(kind.into(), reference).map_err(|error| error.to_string())?;
    }
    let path = path.trim_start_matches("./").trim_end_matches('/').to_owned();
    Ok(InputRequest { kind, reference: reference.to_owned(), pattern: pattern(selected)?, path })
}

pub fn pattern(text: &str) -> Result<String, String> {
    Pattern::parse(text).map(|_| text.to_owned()).map_err(|error| error.to_string())
}

/// Of two inputs that are given together, none may replace the other.
pub(super) fn check_apart(option: &str, one: &str, other: &str) -> Result<(), String> {
    let kind = if option == "model" { AssetKind::Model } else { AssetKind::Dataset };
    let place = input(kind, one)?.place();
    if place == input(kind, other)?.place() { Err(VersionError::SamePath(place).to_string()) } else { Ok(()) }
}

/// Checks the name of an image.
pub fn image(text: &str) -> Result<String, String> {
    crate::image::parse_name(text).map(|_| text.to_owned()).map_err(|error| error.hint)
}

/// Slurm's prefix `B:` for batch scripts is accepted, and its default of one minute is used.
pub(super) fn signal(text: &str) -> Result<SignalInfo, String> {
    let text = text.trim().trim_start_matches("B:");
    let (name, before) = text.split_once('@').unwrap_or((text, "1m"));
    Ok(SignalInfo { name: name.to_owned(), before_s: seconds(before)? })
}

pub(super) fn seconds(text: &str) -> Result<u64, String> {
    duration(text).map(|length| length.as_secs().max(1))
}

/// Returns 0 for `none`.
pub fn seconds_or_none(text: &str) -> Result<u64, String> {
    if text.trim().eq_ignore_ascii_case("none") {
        Ok(0)
    } else {
        seconds(text).map_err(|why| format!("{why}, or none"))
    }
}

pub fn priority(text: &str) -> Result<i32, String> {
    number(text, -PRIORITY_MAX..=PRIORITY_MAX)
}

pub(super) fn number<T: FromStr + PartialOrd + Display>(text: &str, range: RangeInclusive<T>) -> Result<T, String> {
    let number = text.trim().parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| format!("write a number from {} to {}", range.start(), range.end()))
}

/// Parses one of the `known` words of the API.
pub(super) fn word<T: DeserializeOwned>(text: &str, known: &str) -> Result<T, String> {
    serde_json::from_value(text.to_lowercase().replace('-', "_").into()).map_err(|_| format!("write {known}"))
}

pub(crate) fn extra(text: &str) -> Result<String, String> {
    let is_name = text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_name {
        Ok(text.to_owned())
    } else {
        Err("not the name of one extra; write for example --extra gpu --extra test".to_owned())
    }
}

pub(super) fn text(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

/// The word that the API uses for a value.
pub fn word_text<T: Serialize>(value: &T) -> String {
    proto::version::to_text(value).replace('"', "")
}

pub(super) fn cpus_text(milli: &u32) -> String {
    (f64::from(*milli) / 1_000.0).to_string()
}

pub(super) fn size_text(bytes: &u64) -> String {
    exact_text(*bytes, [("GiB", 1 << 30), ("MiB", 1 << 20), ("MB", 1_000_000), ("B", 1)])
}

#[must_use]
pub fn seconds_text(seconds: &u64) -> String {
    exact_text(*seconds, [("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)])
}

fn exact_text(amount: u64, units: [(&str, u64); 4]) -> String {
    let unit = units.into_iter().find(|unit| amount > 0 && amount.is_multiple_of(unit.1));
    unit.map_or_else(|| super::NONE.to_owned(), |(name, size)| format!("{}{name}", amount / size))
}

pub(super) fn label_text((key, value): (&String, &String)) -> String {
    if value.is_empty() { key.clone() } else { format!("{key}={value}") }
}

pub(super) fn input_text(InputRequest { path, reference, pattern, .. }: &InputRequest) -> String {
    let sign = |sign, text: &str| if text.is_empty() { "" } else { sign };
    format!("{path}{}{reference}{}{pattern}", sign("=", path), sign(":", pattern))
}

/// The message and the hint of an error, in one line.
fn line(body: ErrorBody) -> String {
    if body.hint.is_empty() { body.message } else { format!("{}; {}", body.message, body.hint) }
}

pub(super) fn file_pattern(given: &str) -> Result<String, String> {
    proto::version::Pattern::parse(given).map_err(|error| error.to_string())?;
    if given.is_empty() { Err("it is empty; name a file or a directory".to_owned()) } else { Ok(given.to_owned()) }
}

pub(crate) fn log_pattern(given: &str) -> Result<String, String> {
    if given.starts_with(['/', '~']) || given.split('/').any(|part| part == "..") {
        return Err("the file is outside of the job; give its path in the job's directory".to_owned());
    }
    file_pattern(given)
}

pub(crate) fn written_path(given: &str) -> Result<String, String> {
    let path = subdirectory(given)?;
    if path == "." || path.len() > 250 || path.contains(['*', '?', '[']) || proto::directory::is_in_repository(&path) {
        return Err(
            "it must be one file or subdirectory; name the directory that has the files, without a pattern".to_owned()
        );
    }
    Ok(path)
}

/// A path below the directory of a job, or `.`.
pub(crate) fn subdirectory(given: &str) -> Result<String, String> {
    let names: Vec<&str> = given.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    if given.is_empty()
        || given.starts_with('/')
        || names.contains(&"..")
        || given.len() > 1_024
        || given.contains(char::is_control)
    {
        return Err("it is not below the submitted directory; give a relative path such as examples/small".to_owned());
    }
    Ok(if names.is_empty() { ".".to_owned() } else { names.join("/") })
}

/// Splits a line as a shell does.
pub(super) fn arguments(given: &str) -> Result<Vec<String>, String> {
    shlex::split(given)
        .filter(|words| !words.is_empty())
        .ok_or_else(|| "it is empty, or a quote is not closed; write for example '--resume last.pt'".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::attack::attack_lenient;

    #[test]
    fn cpus_are_read_in_thousandths() {
        for (text, milli) in
            [("1", 1_000), ("0.5", 500), (".25", 250), ("12.125", 12_125), ("4.", 4_000), ("500m", 500)]
        {
            assert_eq!(cpus(text), Ok(milli), "{text}");
        }
        for text in ["", ".", "0", "0.000", "-1", "+1", "1e3", "x", "1.2345", "99999999999", "20000", "inf", "NaN"] {
            assert!(cpus(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_have_bounds() {
        assert_eq!(memory("16GiB"), Ok(ByteSize(16 << 30)));
        assert_eq!(memory("16").unwrap_err(), "the unit is missing; write for example 16MiB or 16GiB");
        assert!(["128000", "1.5", "4000000"].iter().all(|text| memory(text).is_err() && size(text).is_err()));
        assert_eq!((size("200B"), rate("2000000", ByteSize(1 << 20))), (Ok(ByteSize(200)), Ok(ByteSize(2_000_000))));
        assert_eq!(memory("1073741824"), Ok(ByteSize(1 << 30)));
        for text in ["0", "-1GiB", "lots", "900000TiB", "", "1XB"] {
            assert!(memory(text).is_err(), "{text}");
        }
        assert!(gpu_memory("8TiB").is_err());
        assert_eq!((size_or_zero("0"), size_or_zero("1KiB")), (Ok(ByteSize(0)), Ok(ByteSize(1024))));
        assert!(size("0").is_err() && size_or_zero("").is_err());
        assert_eq!(gpus("2"), Ok(2));
        assert!(end_point("s3://bucket/p").is_ok() && end_point("local:///x").is_ok());
        assert!(end_point("").is_err() && end_point("ftp://x").is_err());
        assert!(gpus("-1").is_err() && gpus("1.5").is_err() && gpus("100000").is_err());
    }

    #[test]
    fn common_formats_of_durations_are_accepted() {
        for (text, seconds) in [("90", 90), ("90s", 90), ("15m", 900), ("2h30m", 9_000), ("3d", 259_200)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "0", "0s", "soon", "-5m", "400d", "5 parsecs", "99999999999999999999"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn pairs_need_a_key() {
        assert_eq!(variable("A=b=c"), Ok(("A".to_owned(), "b=c".to_owned())));
        assert!(variable("NOT_SET_ANYWHERE").is_err() && variable("=b").is_err() && variable("FNODE_X=1").is_err());
        assert_eq!(required_label("gpu"), Ok(("gpu".to_owned(), String::new())));
        assert!(label("gpu").is_err() && required_label("=x").is_err());
    }

    #[test]
    fn a_dependency_has_a_job_and_an_optional_trigger() {
        use crate::submit::TriggerOption;
        let after = |text| after(text).map(|it| (it.job, it.trigger));
        assert_eq!(after("0193"), Ok(("0193".to_owned(), TriggerOption::AllSucceeded)));
        assert_eq!(after("0193/7:one_failed"), Ok(("0193/7".to_owned(), TriggerOption::OneFailed)));
        assert_eq!(after("0193:all-done"), Ok(("0193".to_owned(), TriggerOption::AllDone)));
        assert!(after("0193:sometimes").is_err() && after(":all_done").is_err());
    }

    #[test]
    fn arrays_and_versions_are_checked() {
        assert_eq!(array("3,1-2"), Ok("1-3".to_owned()));
        assert!(array("").is_err() && array("5-1").is_err() && array("0-2000000").is_err());
        assert!(python("3.11").is_ok() && python("3").is_err() && python("3.x").is_err());
    }

    #[test]
    fn random_values_are_refused_in_one_line_or_within_the_limits() {
        fn try_all<T>(good: &str, parse: fn(&str) -> Result<T, String>, within: fn(&T) -> bool) {
            attack_lenient("a word", good.as_bytes(), 100, |bytes| match parse(&String::from_utf8_lossy(bytes)) {
                Ok(value) => {
                    assert!(within(&value), "the value is out of range");
                    true
                }
                Err(line) => {
                    assert!(!line.is_empty() && !line.contains('\n'), "{line:?}");
                    false
                }
            });
        }
        try_all("12.125", cpus, |milli| (1..=CPU_MILLI_MAX).contains(milli));
        try_all("1.5GiB", memory, |size| size.0 > 0 && *size <= MEMORY_MAX);
        try_all("16 GB", gpu_memory, |size| size.0 > 0 && *size <= GPU_MEMORY_MAX);
        try_all("8", gpus, |count| *count <= GPUS_MAX);
        try_all("2h30m", duration, |length| !length.is_zero() && length.as_secs() <= TIMEOUT_MAX_S);
        try_all("1-10,20", array, |text| text.parse::<proto::model::job::IndexRanges>().is_ok());
        try_all("0193/7:one_failed", after, |it| !it.job.is_empty());
        try_all("LR=0.1", variable, |(key, value)| !key.is_empty() && !value.contains('\0'));
        try_all("rack=b", label, |(key, _)| !key.is_empty());
        try_all("vision", project, |name| !name.is_empty());
        try_all("3.11", python, |version| version.len() <= 7);
    }
}
