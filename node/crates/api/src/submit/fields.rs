//! Checks the fields of a submission. Other requests with such a field use the same checks.

use std::collections::{BTreeMap, BTreeSet};

use proto::ByteSize;
use proto::model::job::IndexRanges;
use proto::model::job_options::secret_parts;
use proto::model::place::{EndPoint, VARIABLES};
use proto::reuse::CACHE_MODE;

use super::{
    AFTER_MAX, CPU_MILLI_MAX, GPU_MEMORY_MAX, GPUS_MAX, MEMORY_MAX, NAME_MAX, PRIORITY_MAX, RETRIES_MAX,
    SPEC_BYTES_MAX, SubmitRequest, TIMEOUT_MAX_S,
};
use crate::error::ErrorBody;

impl SubmitRequest {
    /// Checks everything that can be checked without the state of the cluster.
    ///
    /// # Errors
    /// The first problem, with a hint.
    pub fn check(&self) -> Result<(), ErrorBody> {
        self.check_image()?;
        if self.image.is_none() || !self.command.is_empty() {
            check_command(&self.command)?;
        }
        check_project(&self.project)?;
        check_text("the job's name", &self.name)?;
        self.check_amounts()?;
        self.check_gpu_choice()?;
        self.check_outside()?;
        self.options()?;
        for (key, value) in &self.labels {
            check_label(key, value)?;
        }
        check_places(&self.env)?;
        let variables = self.env.keys().filter(|name| !VARIABLES.contains(&name.as_str()));
        variables.map(String::as_str).try_for_each(check_variable)?;
        self.secrets.iter().try_for_each(|name| check_secret(name))?;
        if let Some(both) = self.secrets.iter().find(|name| self.env.contains_key(secret_parts(name).0)) {
            let message = format!("{both} is given both as a variable and as a secret");
            return Err(ErrorBody::bad_input(message, "leave out one of --env and --secret"));
        }
        if let Some(path) = self.data.iter().find(|path| !path.starts_with('/')) {
            let hint = "give the absolute path of data that lies on the nodes";
            return Err(ErrorBody::bad_input(format!("data path {path:?} is not absolute"), hint));
        }
        check_python(&self.python)?;
        if !self.params.is_empty() && serde_json::from_str::<serde::de::IgnoredAny>(&self.params).is_err() {
            return Err(ErrorBody::bad_input("the parameters are not JSON", "give a file with JSON, or JSON text"));
        }
        self.check_size()
    }

    fn check_image(&self) -> Result<(), ErrorBody> {
        self.image.as_deref().map(crate::image::parse_name).transpose()?;
        if self.no_entrypoint && (self.image.is_none() || self.command.is_empty()) {
            return Err(ErrorBody::bad_input(
                "--no-entrypoint needs an image and a command",
                "give both, or leave it out",
            ));
        }
        if self.image.is_some() && !self.python.is_empty() {
            return Err(ErrorBody::bad_input(
                "a job in a container uses the Python of its image",
                "leave out --python",
            ));
        }
        Ok(())
    }

    pub(super) fn check_amounts(&self) -> Result<(), ErrorBody> {
        let refuse = |flag: &str, given: String, bounds: String| {
            Err(ErrorBody::bad_input(format!("{flag} {given} cannot be had"), format!("give {bounds}")))
        };
        if !(1..=CPU_MILLI_MAX).contains(&self.cpu_milli) {
            let bounds = format!("0.001 to {}", CPU_MILLI_MAX / 1_000);
            return refuse("cpus", format!("{}", f64::from(self.cpu_milli) / 1_000.0), bounds);
        }
        if self.memory_bytes > MEMORY_MAX.0 {
            return refuse("memory", ByteSize(self.memory_bytes).to_string(), format!("at most {MEMORY_MAX}"));
        }
        if self.gpus > GPUS_MAX {
            let message = format!("{} GPUs are more than any machine has", self.gpus);
            return Err(ErrorBody::bad_input(message, format!("ask for at most {GPUS_MAX}")));
        }
        if self.gpu_memory_bytes > GPU_MEMORY_MAX.0 {
            let given = ByteSize(self.gpu_memory_bytes).to_string();
            return refuse("gpu memory", given, format!("at most {GPU_MEMORY_MAX}"));
        }
        if self.gpu_memory_bytes > 0 && self.gpus == 0 {
            let hint = "add --gpus N";
            return Err(ErrorBody::bad_input("GPU memory is asked for, but no GPU", hint));
        }
        if self.timeout_s > TIMEOUT_MAX_S {
            return refuse("timeout", format!("{} s", self.timeout_s), "at most 365d".to_owned());
        }
        if self.retries > RETRIES_MAX {
            return refuse("retries", self.retries.to_string(), format!("at most {RETRIES_MAX}"));
        }
        if self.priority.unsigned_abs() > PRIORITY_MAX.unsigned_abs() {
            return refuse("priority", self.priority.to_string(), format!("-{PRIORITY_MAX} to {PRIORITY_MAX}"));
        }
        if self.job_inputs.len() > AFTER_MAX {
            return refuse("input", format!("{} jobs", self.job_inputs.len()), format!("at most {AFTER_MAX} jobs"));
        }
        if self.after.len() > AFTER_MAX {
            return refuse("after", format!("{} jobs", self.after.len()), format!("at most {AFTER_MAX} jobs"));
        }
        Ok(())
    }

    fn check_size(&self) -> Result<(), ErrorBody> {
        let pairs = |map: &BTreeMap<String, String>| map.iter().map(|(key, value)| key.len() + value.len()).sum();
        let texts = |set: &BTreeSet<String>| set.iter().map(String::len).sum();
        let parts: [usize; 8] = [
            self.command.iter().map(String::len).sum(),
            pairs(&self.env),
            self.shell.iter().map(|shell| pairs(&shell.shown) + texts(&shell.replaces)).sum(),
            pairs(&self.labels),
            texts(&self.nodes),
            texts(&self.data),
            texts(&self.secrets),
            self.params.len(),
        ];
        let bytes: usize = parts.iter().sum();
        if bytes <= SPEC_BYTES_MAX {
            return Ok(());
        }
        let message = format!(
            "command, variables and parameters have {}, more than the {} of one submission",
            ByteSize(bytes as u64),
            ByteSize(SPEC_BYTES_MAX as u64)
        );
        Err(ErrorBody::bad_input(message, "put large values into a file of the bundle"))
    }
}

/// Checks `VARIABLE` or `VARIABLE@USER`.
///
/// # Errors
/// Those of [`check_variable`].
pub fn check_secret(name: &str) -> Result<(), ErrorBody> {
    check_variable(secret_parts(name).0)
}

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
///
/// # Errors
/// It is not. `what` names it in the message.
pub fn check_text(what: &str, text: &str) -> Result<(), ErrorBody> {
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

/// Variables that users may set although their names begin with `FNODE_`. The Python package or the node reads them.
const PACKAGE_VARIABLES: [&str; 4] =
    [CACHE_MODE, proto::model::job::WARM_VARIABLE, proto::model::gpus::CHECK_VARIABLE, "FNODE_PARALLEL_STAGES"];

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
