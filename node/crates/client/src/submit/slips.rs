//! Warns about usual slips in the command of a job that the node cannot recognize, because the program does start.

use std::path::Path;

/// `dir` is the submitted directory.
pub fn find_in(dir: &Path, job: &api::submit::SubmitRequest) -> Option<String> {
    // From a subdirectory, or with an input there, `..` may be right.
    let may_lead_up = job.chdir.is_some() || job.inputs.iter().any(|input| input.place().starts_with("../"));
    let slip = find(&dir.join(job.chdir.as_deref().unwrap_or_default()), &job.command);
    slip.filter(|slip| !(may_lead_up && slip.contains("outside the submitted")))
}

fn find(dir: &Path, command: &[String]) -> Option<String> {
    let program = command.first()?.rsplit('/').next()?;
    let (is_python, is_shell) = (program.starts_with("python"), ["sh", "bash", "zsh", "dash"].contains(&program));
    if let Some(word) = command.iter().find(|word| ["&&", "||", "|", ">", ">>", "2>&1"].contains(&word.as_str())) {
        return Some(format!("no shell reads the command, so {word} is an argument of {program}; use sh -c 'LINE'"));
    }
    let script = command.iter().skip(usize::from(is_python || is_shell)).find(|word| !word.starts_with('-'))?;
    if is_python && script.ends_with(".ipynb") {
        return Some(format!("Python cannot run a notebook; use: jupyter execute --inplace {script}"));
    }
    let mut values = command.iter().map(|word| word.rsplit('=').next().unwrap_or(word));
    if let Some(path) = values.find(|value| value.starts_with("../") && dir.join(value).exists()) {
        return Some(format!("{path} is outside the submitted directory; submit a directory that contains it too"));
    }
    let text = super::desk::read(&dir.join(script));
    let has_windows_ends = text.split('\n').next().is_some_and(|line| line.ends_with('\r'));
    if has_windows_ends && !is_python {
        return Some(format!("{script} has Windows line ends; convert it with: sed -i 's/\\r$//' {script}"));
    }
    let leads_up = |line: &str| line.contains("sys.path") && (line.contains("..") || line.contains("parent.parent"));
    let is_at_top = !script.trim_start_matches("./").contains('/');
    (is_at_top && text.lines().any(|line| !line.trim_start().starts_with('#') && leads_up(line))).then(|| {
        format!("{script} imports from outside the submitted directory; submit the directory above it instead")
    })
}

/// Says where the user's machine has a module that a job from `dir` has missed.
pub(crate) fn place_of_module(dir: &Path, module: &str) -> Option<String> {
    let top = module.split('.').next()?;
    let is_in = |place: &Path| place.join(top).is_dir() || place.join(format!("{top}.py")).is_file();
    if is_in(&dir.join("src")) && !is_in(dir) {
        let up = "../".repeat(super::path_hints::current_below(dir).map_or(0, |below| below.split('/').count()));
        return Some(format!(
            "{top} is in src, which is not installed; give the project a [build-system] and add `-e .` to a \
             requirements.txt, or submit the job with --env PYTHONPATH={up}src"
        ));
    }
    let is_there = |place: &&str| !is_in(dir) && is_in(&dir.join(place));
    let place = ["..", "../common", "../shared", "../lib", "../src", "../utils"].into_iter().find(is_there)?;
    Some(format!(
        "{place}/{top} is outside the submitted directory; if that is the module, submit the directory above instead"
    ))
}
