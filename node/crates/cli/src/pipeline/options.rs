//! Reads the keys of a step that describe its job.

use std::path::Path;

use api::options::entrances::STEP;
use api::options::{OPTIONS, Options};
use yaml::YamlEntry;

use super::file::GRAPH_KEYS;
use crate::args::SubmitArgs;
use crate::options::file::{Mistake, add, command, entries, text};
use crate::sweep::file::SweepFile;
use crate::sweep::start::checked;
use client::error::ClientError;

/// The job of a step. Its keys replace the `defaults`, except that keys with values, such as `env`, are combined.
/// The options in the file of a sweep come between the two. Also returns the definition of that sweep.
pub(super) fn job(
    step: &YamlEntry,
    defaults: &[YamlEntry],
    directory: &Path,
) -> Result<(SubmitArgs, Option<serde_json::Value>), Mistake> {
    let key = entries(step)?.iter().find(|entry| entry.key == "sweep");
    let in_sweep = |error: ClientError| Mistake::new(key.unwrap_or(step), &error.to_string());
    let sweep = key.map(|key| SweepFile::read(&directory.join(text(key)?)).map_err(in_sweep)).transpose()?;
    let mut args = SubmitArgs { dir: Some(directory.to_owned()), ..SubmitArgs::default() };
    for (sweep, layer) in [(None, defaults), (sweep.as_ref(), entries(step)?)] {
        if let Some(sweep) = sweep {
            (args.command, args.options) =
                (Vec::new(), args.options.then(&sweep.options.clone().without("name project")));
        }
        let mut options = Options::default();
        for entry in flattened(layer)? {
            match entry.key.as_str() {
                "command" => (args.command, args.sbatch) = (command(entry)?, Vec::new()),
                "sbatch" => args.sbatch = command(entry)?,
                "dir" => {
                    let dir = args.dir.insert(directory.join(text(entry)?));
                    if !dir.is_dir() {
                        return Err(Mistake::new(
                            entry,
                            &format!("there is no directory {}; correct it", dir.display()),
                        ));
                    }
                }
                _ if add(&mut options, &STEP, entry, directory)? => {}
                _ => return Err(unknown(entry)),
            }
        }
        args.options = args.options.then(&options);
    }
    crate::submit::cache::add_default(&mut args).map_err(|error| Mistake::new(step, &error.to_string()))?;
    crate::submit::sbatch::expand(&mut args).map_err(|error| Mistake::new(step, &error.to_string()))?;
    let sweep = sweep.map(|file| checked(&file, &mut args, 1).map_err(in_sweep)).transpose()?;
    if args.command.is_empty() && args.options.value("image").is_none() {
        return Err(Mistake::new(step, "the step has no command; add `command: python train.py`"));
    }
    Ok((args, sweep.map(|(definition, _)| definition)))
}

fn unknown(entry: &YamlEntry) -> Mistake {
    let keys =
        OPTIONS.iter().map(|option| option.name).chain(["command", "dir"]).chain(GRAPH_KEYS).chain(super::repeat::KEYS);
    let of_other_tools = match entry.key.as_str() {
        "outs" | "output" | "outputs" => Some("writes"),
        "deps" | "reads" => Some("files"),
        _ => None,
    };
    let hint = match of_other_tools.or(api::text::near::nearest(&entry.key, keys)) {
        Some(key) => format!("did you mean {}?", key.replace('-', "_")),
        None => format!("use command, {}, or an option of fnode submit", GRAPH_KEYS.join(", ")),
    };
    Mistake::new(entry, &format!("this key is not known; {hint}"))
}

/// The keys about the job. Those below `resources` count as well, because the files of sweeps have them there.
fn flattened(all: &[YamlEntry]) -> Result<Vec<&YamlEntry>, Mistake> {
    let mut found = Vec::new();
    for entry in all.iter().filter(|entry| !GRAPH_KEYS.contains(&entry.key.as_str()) && !entry.is_extension()) {
        found.extend(if entry.key == "resources" { entries(entry)? } else { std::slice::from_ref(entry) });
    }
    Ok(found)
}
