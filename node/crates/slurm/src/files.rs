//! The files that `--output` and `--error` name, in a header or after `srun`.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::process::Stdio;
use std::thread::JoinHandle;

use cli::output::{say, write_out};
use client::error::plain;

use crate::{VariableMap, text};

/// Replaces the symbols of Slurm, such as `%j` and `%4a`, by the values of a script or a task.
fn expand(pattern: &str, all: &VariableMap) -> String {
    let or = |name: &str, default: &str| all.get(name).map_or(default, String::as_str).to_owned();
    let (job, mut name, mut rest) = (text(all, "SLURM_JOB_ID"), String::new(), pattern);
    while let Some((before, after)) = rest.split_once('%') {
        let symbol = after.trim_start_matches(|letter: char| letter.is_ascii_digit());
        let width = after[..after.len() - symbol.len()].parse().unwrap_or(0).min(10);
        let number = |value: String| format!("{value:0>width$}");
        let value = match symbol.chars().next() {
            Some('%') => Some("%".to_owned()),
            Some('J') if let Some(step) = all.get("SLURM_STEP_ID") => Some(format!("{job}.{step}")),
            Some('j' | 'J') => Some(number(job.to_owned())),
            Some('A') => Some(number(or("SLURM_ARRAY_JOB_ID", job))),
            Some('a') => Some(number(or("SLURM_ARRAY_TASK_ID", "4294967294"))),
            Some('b') => {
                Some(number(or("SLURM_ARRAY_TASK_ID", "4294967294").chars().next_back().into_iter().collect()))
            }
            Some('r') => Some(number(or("SLURM_RESTART_COUNT", "0"))),
            Some('s') => Some(number(or("SLURM_STEP_ID", "batch"))),
            Some('t') => Some(number(or("SLURM_PROCID", "0"))),
            Some('n') => Some(number(or("SLURM_NODEID", "0"))),
            Some('N') => Some(or("FNODE_NODE", "")),
            Some('u') => Some(or("SLURM_JOB_USER", "")),
            Some('x') => Some(or("SLURM_JOB_NAME", "")),
            _ => None,
        };
        rest = if value.is_some() { &symbol[1..] } else { after };
        name.extend([before, value.as_deref().unwrap_or("%")]);
    }
    name + rest
}

pub(crate) fn has_symbol(pattern: &str, symbols: &[char]) -> bool {
    pattern.split('%').skip(1).any(|rest| rest.trim_start_matches(char::is_numeric).starts_with(symbols))
}

/// Opens a file to which several writers may append. The one that `is_first` empties it. The directory may
/// exist only on the cluster for which the script was written, so a failure is only a warning.
pub(crate) fn open(pattern: &str, directory: &Path, all: &VariableMap, is_first: bool) -> Option<File> {
    let name = if pattern == "none" { "/dev/null".to_owned() } else { expand(pattern, all) };
    let path = directory.join(&name);
    let open = || {
        // A directory of logs is often left out of the submitted files.
        path.parent()
            .filter(|_| !name.starts_with(['/', '~']) && !name.contains("../"))
            .map(std::fs::create_dir_all)
            .transpose()?;
        let file = File::options().append(true).create(true).open(&path)?;
        // `/dev/stdout` may be the log of the job.
        if is_first && text(all, "SLURM_OPEN_MODE") != "a" && !path.starts_with("/dev") && file.metadata()?.is_file() {
            file.set_len(0)?;
        }
        Ok(file)
    };
    open().inspect_err(|error| warn(&name, error)).ok()
}

fn warn(name: &str, error: &io::Error) {
    say(&format!("fnode: warning: cannot write {name}: {}; the output is in this log", plain(error)));
}

/// The standard output and the standard error of a script. The log of the job gets both in any case, from the `copiers`.
pub(crate) fn of_script(
    directory: &Path,
    all: &VariableMap,
    copiers: &mut Vec<JoinHandle<()>>,
) -> io::Result<[Stdio; 2]> {
    let mut pipe = |pattern: Option<&String>| -> io::Result<Option<io::PipeWriter>> {
        let pattern = pattern.filter(|pattern| !pattern.starts_with("/dev/"));
        let Some(file) = pattern.and_then(|it| open(it, directory, all, true)) else {
            return Ok(None);
        };
        let ((mut reader, writer), mut file, mut buffer) = (io::pipe()?, Some(file), vec![0; 64 << 10]);
        copiers.push(std::thread::spawn(move || {
            while let Ok(len @ 1..) = reader.read(&mut buffer) {
                file.take_if(|file| {
                    file.write_all(&buffer[..len])
                        .inspect_err(|error| warn("the file of --output or --error", error))
                        .is_err()
                });
                let _ = write_out(&buffer[..len]);
            }
        }));
        Ok(Some(writer))
    };
    let output = pipe(all.get("SBATCH_OUTPUT"))?;
    let errors = match all.get("SBATCH_ERROR").filter(|&it| Some(it) != all.get("SBATCH_OUTPUT")) {
        None => output.as_ref().map(io::PipeWriter::try_clone).transpose()?,
        own => pipe(own)?,
    };
    Ok([output, errors].map(|pipe| pipe.map_or_else(Stdio::inherit, Stdio::from)))
}

pub(crate) fn input_of_script(directory: &Path, all: &VariableMap) -> Result<Stdio, String> {
    let Some(name) = all.get("SBATCH_INPUT").filter(|it| *it != "none").map(|it| expand(it, all)) else {
        return Ok(Stdio::inherit());
    };
    let file = File::open(directory.join(&name));
    file.map(Stdio::from).map_err(|error| format!("cannot read {name}: {}; correct #SBATCH --input", plain(&error)))
}
