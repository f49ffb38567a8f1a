//! The rule for earlier results among the files of a job. The command line applies it, and a node does that for laptops.
//!
//! After `fnode run python train.py`, the directory has what `train.py` wrote. A single job gets it, as it would by hand.
//! The trials of a sweep of `train.py` start without it, or they would all continue the same run. They still get what
//! `prepare.py` wrote.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use api::error::ErrorBody;
use api::submit::SubmitRequest;
use proto::checkpoint::paths::WHOLE;
use proto::model::job_options::JobOptions;
use proto::version::is_within;
use proto::{Manifest, ManifestFile};

use crate::selection::words;

const SCRIPT_ENDINGS: [&str; 10] = ["py", "ipynb", "sh", "bash", "sbatch", "slurm", "R", "r", "jl", "m"];

/// What fetches have put into a directory, and nobody has changed since.
#[derive(Default)]
pub struct FetchedResults {
    /// The job from which each path has come.
    pub files: BTreeMap<String, String>,
    /// The programs of these jobs. A job that was deleted has none.
    pub programs: BTreeMap<String, JobProgram>,
}

/// What a command runs, whatever its arguments are: `train.py` for `torchrun --nproc-per-node 2 train.py --lr 0.1`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobProgram(BTreeSet<String>);

impl JobProgram {
    /// `chdir` is where the command starts.
    #[must_use]
    pub fn of(command: &[String], chdir: Option<&str>) -> Self {
        let inline = command.iter().position(|word| is_inline_option(word)).and_then(|at| command.get(at + 1));
        let mut scripts = scripts_of(command.iter().filter(|word| Some(*word) != inline).map(String::as_str));
        // Behind a script, `-c` is one of its own options.
        if let Some(text) = inline.filter(|_| scripts.is_empty()) {
            for line in text.split(['&', ';', '|', '\n']) {
                scripts.extend(scripts_of(words(line).filter(|word| !word.is_empty())));
            }
        }
        if !scripts.is_empty() {
            return Self(scripts.iter().map(|script| resolve(chdir, script)).collect());
        }
        // The values that differ between runs of such a text are numbers and variables.
        let text = inline.into_iter().flat_map(|text| words(text));
        let fixed = text.filter(|word| !word.is_empty() && !word.contains(|c: char| c.is_ascii_digit() || c == '$'));
        let name = command.first().and_then(|first| first.rsplit('/').next());
        Self([Vec::from_iter(name.into_iter().chain(fixed)).join(" ")].into())
    }

    #[must_use]
    pub fn of_request(job: &SubmitRequest) -> Self {
        Self::of(&job.command, job.chdir.as_deref())
    }

    /// The two jobs may have been submitted with different directories, so the end of a path is enough.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        let mut pairs = self.0.iter().flat_map(|one| other.0.iter().map(move |other| (one, other)));
        pairs.any(|(one, other)| Path::new(one).ends_with(other) || Path::new(other).ends_with(one))
    }
}

/// As in `sh -ec TEXT` and `python -c TEXT`.
fn is_inline_option(word: &str) -> bool {
    word.strip_prefix('-').is_some_and(|flags| flags.len() <= 4 && flags.ends_with('c') && !flags.starts_with('-'))
}

/// The first script among the words of one command, or else its module. A later script is an argument, such as a
/// configuration in Python. The modules of our package run the functions of a script, so both count for them.
fn scripts_of<'a>(words: impl Iterator<Item = &'a str>) -> Vec<String> {
    let (mut module, mut previous) = (None, None);
    for word in words {
        let ending = Path::new(word).extension().and_then(|ending| ending.to_str());
        let is_script = ending.is_some_and(|ending| SCRIPT_ENDINGS.contains(&ending)) && !word.contains('=');
        if previous == Some("-m") && module.is_none() {
            module = Some(format!("{}.py", word.replace('.', "/")));
        } else if is_script {
            let ours = module.filter(|module| module.starts_with("foundations/"));
            return ours.into_iter().chain([word.to_owned()]).collect();
        }
        previous = Some(word);
    }
    Vec::from_iter(module)
}

/// A path of a command that starts in `chdir`, from the top of the job's directory.
fn resolve(chdir: Option<&str>, path: &str) -> String {
    let from_top = path.strip_prefix(exec::place::ROOT).and_then(|rest| rest.strip_prefix("/work/"));
    let (chdir, path) = from_top.map_or((chdir, path), |path| (None, path));
    let mut parts = Vec::new();
    for part in chdir.into_iter().chain([path]).flat_map(|path| path.split('/')) {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            name => parts.push(name),
        }
    }
    parts.join("/")
}

/// The paths that the words of a command may mean, as `runs/a.pt` in `--init=runs/a.pt`.
#[must_use]
pub fn named_paths(command: &[String], chdir: Option<&str>) -> BTreeSet<String> {
    let parts = command.iter().flat_map(|argument| words(argument).chain([argument.as_str()]));
    parts.map(|word| resolve(chdir, word)).collect()
}

/// The node refuses a job whose options are invalid.
fn options_of(job: &SubmitRequest, files: &Manifest) -> JobOptions {
    let mut options = job.options().unwrap_or_default();
    options.set_saved_paths(&options.given_paths(), files);
    options
}

/// Whether the rule needs to know which jobs have written the files of `job`.
#[must_use]
pub fn concerns(job: &SubmitRequest, is_many: bool) -> bool {
    is_many || (!job.resume_args.is_empty() && job.checkpoint.iter().chain(&job.more_checkpoints).any(|it| it == WHOLE))
}

/// The content of the `files` whose writers the node must search: fetched ones whose job was not found, and those at the
/// job's checkpoint paths that no record knows. The directory may be a copy, or another program has fetched them.
#[must_use]
pub fn of_unknown_origin(job: &SubmitRequest, files: &Manifest, fetched: &FetchedResults) -> BTreeMap<String, String> {
    let options = options_of(job, files);
    contents(files.files.iter().filter(|file| match fetched.files.get(&file.path) {
        Some(origin) => !fetched.programs.contains_key(origin),
        None => options.is_saved(&file.path),
    }))
}

/// The hash of each regular file, by path.
pub fn contents<'a>(files: impl IntoIterator<Item = &'a ManifestFile>) -> BTreeMap<String, String> {
    files.into_iter().filter_map(|file| Some((file.path.clone(), proto::results::content(file)?.to_string()))).collect()
}

/// Whether the user has asked for a file with `--files`.
fn is_listed(job: &SubmitRequest, path: &str) -> bool {
    job.files.iter().any(|listed| is_within(path, listed.trim_start_matches("./").trim_matches('/')))
}

/// The `fetched` files from which `job` could continue another run, each with its job: those that its own program has
/// written, and those at its checkpoint paths. A file that the user has asked for is none of them.
fn of_other_runs<'a>(job: &SubmitRequest, files: &Manifest, fetched: &'a FetchedResults) -> BTreeMap<&'a str, &'a str> {
    let options = options_of(job, files);
    let program = JobProgram::of_request(job);
    let named = named_paths(&job.command, job.chdir.as_deref());
    let mut found = BTreeMap::new();
    for (path, origin) in fetched.files.iter().filter(|(path, _)| files.get(path).is_some()) {
        let is_own = fetched.programs.get(origin).is_some_and(|theirs| theirs.is_same(&program));
        // `uv run train.py` may have written `uv.lock`, which chooses the packages.
        let is_asked_for = named.contains(path) || is_listed(job, path) || path.rsplit('/').next() == Some("uv.lock");
        if (is_own || options.is_at_named_path(path)) && !is_asked_for {
            found.insert(path.as_str(), origin.as_str());
        }
    }
    found
}

/// Applies the rule to the `files` of one job, or of the many jobs of an array or a sweep.
///
/// # Errors
/// `--resume-args` could make a single job continue another run.
pub fn apply(
    job: &SubmitRequest,
    is_many: bool,
    files: &mut Manifest,
    fetched: &FetchedResults,
) -> Result<(), ErrorBody> {
    if !is_many {
        return if concerns(job, false) { check_resume_args(job, files, fetched) } else { Ok(()) };
    }
    let left_out = of_other_runs(job, files, fetched);
    files.files.retain(|file| !left_out.contains_key(file.path.as_str()));
    Ok(())
}

/// Checks a job with `--resume-args` whose checkpoint is its whole directory. The node can empty the paths that
/// `--checkpoint` names before a job continues. Among all other files, it cannot tell a save from an input.
///
/// # Errors
/// The job's program has written one of these other files in another run.
pub fn check_resume_args(job: &SubmitRequest, files: &Manifest, fetched: &FetchedResults) -> Result<(), ErrorBody> {
    let options = options_of(job, files);
    let found = of_other_runs(job, files, fetched).into_iter().find(|(path, _)| !options.is_at_named_path(path));
    let Some((path, origin)) = found else { return Ok(()) };
    let top = path.split('/').next().unwrap_or(path);
    Err(ErrorBody::bad_input(
        format!("with --resume-args, the job could continue from {path}, which job {origin} has written"),
        format!("add --files '!/{top}', or submit it with the path of its saves in --checkpoint"),
    ))
}

/// Checks the new `files` of a job that continues one which was submitted with the `earlier` files.
///
/// # Errors
/// The user has made or changed a file at a checkpoint path since then. The checkpoint would take its place.
pub fn check_resumed(
    job: &SubmitRequest,
    files: &Manifest,
    earlier: &Manifest,
    fetched: &FetchedResults,
) -> Result<(), ErrorBody> {
    let options = options_of(job, files);
    let own = files.files.iter().find(|file| {
        let is_new = earlier.get(&file.path) != Some(file) && !fetched.files.contains_key(&file.path);
        is_new && options.is_at_named_path(&file.path) && proto::results::content(file).is_some()
    });
    let Some(ManifestFile { path, .. }) = own else { return Ok(()) };
    let place = options.saved_paths().map(|(saved, _)| saved).find(|saved| is_within(path, saved)).unwrap_or(path);
    Err(ErrorBody::bad_input(
        format!("the checkpoint of the earlier job would replace your {path}"),
        format!("to continue yours, leave out --resume; to continue that job and keep yours, add --files '!/{place}'"),
    ))
}

/// Warns if a path of `--checkpoint` that does not exist yet may be meant as a file.
#[must_use]
pub fn warnings(job: &SubmitRequest, files: &Manifest) -> Vec<String> {
    let mut warnings = Vec::new();
    for (path, is_directory) in options_of(job, files).saved_paths() {
        let ending = Path::new(path).extension();
        let has_ending = ending.is_some_and(|it| it.as_encoded_bytes().iter().all(u8::is_ascii_alphabetic));
        let has_slash = job.checkpoint.iter().chain(&job.more_checkpoints).all(|given| given != path);
        if is_directory && has_ending && !has_slash {
            warnings.push(format!("{path} is taken for a directory; if it is a file, use --checkpoint . instead"));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `|` separates the words.
    fn program(command: &str, chdir: Option<&str>) -> JobProgram {
        JobProgram::of(&Vec::from_iter(command.split('|').map(str::to_owned)), chdir)
    }

    #[test]
    fn a_program_is_its_script_whatever_starts_it() {
        let train = program("python3|src/train.py|--lr|0.1", None);
        for same in [
            "torchrun|--nproc-per-node|2|./src/train.py|${args}",
            "python|-m|src.train",
            "python|-m|torch.distributed.run|src/train.py",
            "python|src/train.py|-c|other.py",
            "sh|-ec|python prepare.py && python src/train.py",
            "python|-m|foundations._executor|src/train.py",
        ] {
            assert!(program(same, None).is_same(&train), "{same}");
        }
        assert!(program("python|../train.py", Some("src/tools")).is_same(&train));
        for other in ["python3|prepare.py|src/train.py", "python3|data/train.py", "python3|-c|print(1)", "make"] {
            assert!(!program(other, None).is_same(&train), "{other}");
        }
    }

    #[test]
    fn a_path_that_was_led_into_the_copy_is_still_named() {
        let command = [format!("--resume={}/work/src/out/last.pt", exec::place::ROOT)];
        assert!(named_paths(&command, Some("src")).contains("src/out/last.pt"));
    }

    #[test]
    fn a_command_without_a_script_is_its_name_and_its_text() {
        assert!(program("./train|0.1", None).is_same(&program("train|${rate}", None)));
        let inline = program("sh|-c|echo 0.1 >> state", None);
        assert!(inline.is_same(&program("sh|-c|echo ${rate} >> state", None)));
        assert!(!inline.is_same(&program("sh|-c|cat state", None)));
    }
}
