//! Checks single fields of a submission. Other requests with such a field use the same checks.

use std::collections::BTreeMap;

use objects::{EndPoint, VARIABLES};
use proto::job::IndexRanges;

use super::NAME_MAX;
use crate::error::ErrorBody;

/// Parses the indices of an array, and the number after `%` that limits how many of its jobs run at a time. There are
/// no indices if the text is empty.
///
/// # Errors
/// The text is not a list of indices, the list is too long, or the limit is not a positive number.
pub fn parse_array(text: &str) -> Result<(IndexRanges, Option<u32>), ErrorBody> {
    if text.is_empty() {
        return Ok((IndexRanges::default(), None));
    }
    let (indices, limit) = text.split_once('%').map_or((text, None), |(indices, limit)| (indices, Some(limit.trim())));
    let parse_limit = |limit: &str| {
        let message = format!("{limit:?} after % is not a number of jobs that run at a time");
        let refuse = || ErrorBody::bad_input(message, "write 1 or more, as in 1-100%4");
        limit.parse::<u32>().ok().filter(|&jobs| jobs > 0).ok_or_else(refuse)
    };
    let indices = indices.trim().parse::<IndexRanges>().map_err(|error| ErrorBody::bad_input(error.to_string(), ""))?;
    Ok((indices, limit.map(parse_limit).transpose()?))
}

/// Checks that there is a program, and that no argument contains a NUL byte, because the operating system cannot
/// start it.
pub(crate) fn check_command(command: &[String]) -> Result<(), ErrorBody> {
    if command.first().is_none_or(String::is_empty) {
        return Err(ErrorBody::bad_input(
            "no command is given",
            "write it after --, as in: fnode submit -- python train.py",
        ));
    }
    if command.iter().any(|argument| argument.contains('\0')) {
        return Err(ErrorBody::bad_input("the command holds a NUL byte", "remove the NUL byte"));
    }
    Ok(())
}

/// Checks the name of a project.
///
/// # Errors
/// The name is empty, too long, or has characters that break paths or tables.
pub fn check_project(name: &str) -> Result<(), ErrorBody> {
    if name.trim().is_empty() {
        return Err(ErrorBody::bad_input("the project has no name", "give one with --project NAME"));
    }
    check_text("the project's name", name)?;
    if name.contains('/') || name == "." || name == ".." {
        return Err(ErrorBody::bad_input(
            format!("{name:?} cannot name a project"),
            "leave out slashes and dots alone",
        ));
    }
    Ok(())
}

/// Checks that a text is short enough for a name and has no control characters.
pub(crate) fn check_text(what: &str, text: &str) -> Result<(), ErrorBody> {
    if text.len() > NAME_MAX {
        let message = format!("{what} has {} bytes, more than {NAME_MAX}", text.len());
        return Err(ErrorBody::bad_input(message, "give a shorter one"));
    }
    if text.chars().any(char::is_control) {
        return Err(ErrorBody::bad_input(format!("{what} holds a control character"), "give printable text"));
    }
    Ok(())
}

/// Checks a label or a tag.
///
/// # Errors
/// The key is empty or has a `=`, or the key or the value is too long or has control characters.
pub fn check_label(key: &str, value: &str) -> Result<(), ErrorBody> {
    if key.is_empty() || key.contains('=') {
        return Err(ErrorBody::bad_input(format!("{key:?} is not a label's key"), "write KEY=VALUE"));
    }
    check_text("a label's key", key)?;
    check_text("a label's value", value)
}

/// Checks the URLs of object stores in the variables of a job.
///
/// # Errors
/// The name of the variable with an invalid URL, and what to write.
pub fn check_places(env: &BTreeMap<String, String>) -> Result<(), ErrorBody> {
    for (name, text) in VARIABLES.iter().filter_map(|&name| Some((name, env.get(name)?))) {
        EndPoint::parse(text).map_err(|why| ErrorBody::bad_input(format!("{name} cannot be used"), why))?;
    }
    Ok(())
}

/// Variable with the cache mode of a job. Jobs that a job submits inherit it.
pub const CACHE_MODE: &str = "FNODE_CACHE";
/// The variable that requests a warm start, with the value `1`.
pub const WARM_START: &str = "FNODE_WARM";
/// Variables that users may set although their names begin with `FNODE_`. The Python package or the runner reads them.
const PACKAGE_VARIABLES: [&str; 3] = [CACHE_MODE, WARM_START, "FNODE_PARALLEL_STAGES"];

/// Checks the name of an environment variable.
///
/// # Errors
/// The name is not valid in a shell, or it begins with `FNODE_` and is not one of `PACKAGE_VARIABLES`.
pub fn check_variable(name: &str) -> Result<(), ErrorBody> {
    let mut chars = name.chars();
    let fits = chars.next().is_some_and(|first| first.is_ascii_alphabetic() || first == '_')
        && chars.all(|c| c.is_ascii_alphanumeric() || c == '_')
        && name.len() <= NAME_MAX;
    if !fits {
        let hint = "use letters, digits and _, not beginning with a digit";
        return Err(ErrorBody::bad_input(format!("{name:?} cannot name a variable"), hint));
    }
    if name.starts_with("FNODE_") && !PACKAGE_VARIABLES.contains(&name) {
        return Err(ErrorBody::bad_input(format!("{name} is set by the node"), "choose a name without FNODE_"));
    }
    Ok(())
}

/// Checks a Python version. Only major and minor version are allowed, such as `3.11`, because nodes report their
/// versions in this form.
pub(super) fn check_python(version: &str) -> Result<(), ErrorBody> {
    let fits = |part: &str| !part.is_empty() && part.len() <= 3 && part.bytes().all(|b| b.is_ascii_digit());
    let good = version.is_empty() || version.split_once('.').is_some_and(|(major, minor)| fits(major) && fits(minor));
    if good {
        return Ok(());
    }
    Err(ErrorBody::bad_input(format!("{version:?} is not a Python version"), "write major and minor, as 3.11"))
}
