//! What a command by hand gets from its shell and its directory besides the files: variables, the umask, and the order
//! of modification times.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use api::submit::{SubmitRequest, USUAL_UMASK, check_variable};
use blobs::DirSurvey;
use proto::Manifest;
use proto::blob::{FileKind, os_path, path_text, relative_target};

use crate::output::say;

const BUILD_TOOLS: [&str; 5] = ["make", "gmake", "snakemake", "ninja", "cmake"];
/// The files that are searched for variables, the shallowest first, and the maximum of their number and of each size.
const CODE: [&str; 6] = [".py", ".yaml", ".yml", ".R", ".jl", ".ipynb"];
const CODE_MAX: (usize, u64) = (1_000, 1 << 20);
/// Variables that describe a machine or a terminal. A name that ends with `_` is a prefix.
const OF_MACHINE: &str = "PATH HOME USER USERNAME LOGNAME SHELL SHLVL PWD OLDPWD TMPDIR TMP TEMP TERM TERM_ COLORTERM COLUMNS LINES \
    LANG LANGUAGE LC_ TZ DISPLAY HOSTNAME EDITOR PAGER CI NO_COLOR HTTP_PROXY HTTPS_PROXY NO_PROXY VIRTUAL_ENV LD_ XDG_ SSH_ CONDA_ \
    SLURM_ NCCL_ CUDA_HOME CUDA_VISIBLE_DEVICES HF_HOME PYTHONUNBUFFERED FOUNDATIONS_";
/// Variables that libraries read, and that change a result.
const OF_LIBRARIES: &str = "PYTHONPATH PYTHONHASHSEED OMP_NUM_THREADS MKL_NUM_THREADS CUBLAS_ CUDA_LAUNCH_BLOCKING PYTORCH_ JAX_ XLA_ \
    TF_DETERMINISTIC_OPS TF_CUDNN_ TF_ENABLE_ TF_USE_ TF_XLA_ TF_FORCE_ OPENBLAS_NUM_THREADS \
    DVC_NO_ANALYTICS YOLO_OFFLINE DO_NOT_TRACK HF_HUB_DISABLE_TELEMETRY \
    KERAS_BACKEND WANDB_ HYDRA_ MPLBACKEND HF_HUB_OFFLINE TRANSFORMERS_OFFLINE";
/// All colleagues can read the variables of a job, so nothing is passed that might be a credential.
const PRIVATE: [&str; 9] = ["KEY", "TOKEN", "SECRET", "PASS", "PW", "AUTH", "CRED", "COOKIE", "PIN"];
const WORD_MAX: usize = 19;

/// Reading it with the system call would change it for other threads.
pub(crate) fn umask() -> u32 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    status
        .lines()
        .find_map(|line| u32::from_str_radix(line.strip_prefix("Umask:")?.trim(), 8).ok())
        .unwrap_or(USUAL_UMASK)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
}

pub(super) fn read(path: &Path) -> String {
    let is_small = path.metadata().is_ok_and(|meta| meta.is_file() && meta.len() <= CODE_MAX.1);
    is_small.then(|| std::fs::read_to_string(path).ok()).flatten().unwrap_or_default()
}

/// The command, and the files that it names.
fn scripts(dir: &Path, job: &SubmitRequest) -> String {
    let (line, start) = (job.command.join(" "), dir.join(job.chdir.as_deref().unwrap_or_default()));
    let named = line.split([' ', ';', '&', '\n']).map(|word| if word == "make" { "Makefile" } else { word });
    named
        .take(100)
        .filter(|word| !word.starts_with('/'))
        .map(|word| read(&start.join(word)) + "\n")
        .chain([line.clone()])
        .collect()
}

/// Whether the command may start a tool that decides by modification times.
pub(crate) fn compares_times(dir: &Path, job: &SubmitRequest) -> bool {
    let text = scripts(dir, job);
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines
        .flat_map(|line| line.split(|c: char| c.is_whitespace() || "\"';&|/".contains(c)))
        .any(|word| BUILD_TOOLS.contains(&word))
}

/// The text of [`proto::directory::ORDER_FILE`], if the job needs it. Other bundles must not depend on times.
pub(super) fn order_of_times(surveyed: &DirSurvey, job: &SubmitRequest, is_committed: bool) -> Option<String> {
    let paths =
        || surveyed.manifest.files.iter().map(|file| file.path.as_str()).filter(|path| !path.starts_with(".fnode."));
    let has_rules = || paths().any(|path| ["akefile", ".mk", ".smk", ".ninja"].iter().any(|end| path.ends_with(end)));
    if !(has_rules() && compares_times(&surveyed.dir, job)) {
        return None;
    }
    // A fresh clone has no products and an accidental order, and its colleagues want each other's results.
    if job.cache
        && is_committed
        && let seen = blobs::seen_by_git(&surveyed.dir)
        && paths().all(|path| seen.contains(path))
    {
        return None;
    }
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for path in paths() {
        groups
            .entry(surveyed.dir.join(os_path(path)).metadata().and_then(|meta| meta.modified()).ok())
            .or_default()
            .push(path);
    }
    Some(proto::version::to_text(&Vec::from_iter(groups.into_values())))
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|entry| entry == name || (entry.ends_with('_') && name.starts_with(entry)))
}

/// The names that code reads from its environment, and some words near them.
fn variables_in(text: &str) -> impl Iterator<Item = &str> {
    let lines = move |at: usize| {
        let end = text[at..].match_indices('\n').map(|(end, _)| at + end).find(|&end| !text[..end].ends_with('('));
        &text[text[..at].rfind('\n').unwrap_or(0)..end.unwrap_or(text.len())]
    };
    let signs = ["environ", "getenv", "env:", "envvar", "ENV["].into_iter().filter(|sign| text.contains(sign));
    signs.flat_map(move |sign| text.match_indices(sign).take(CODE_MAX.0).map(move |(at, _)| lines(at))).flat_map(words)
}

/// Names the variables that are set here and read by the code. With `passes`, the job gets those that are harmless.
pub(crate) fn check_variables(dir: &Path, files: &Manifest, job: &mut SubmitRequest, passes: bool) {
    if let Some(path) = job.env.get("PYTHONPATH").filter(|_| passes).map(|path| relative(dir, job, path)) {
        job.env.insert("PYTHONPATH".to_owned(), path);
    }
    let is_open = |name: &str| {
        let is_given = job.env.contains_key(name) || job.secrets.contains(name);
        !is_given
            && check_variable(name).is_ok()
            && !name.starts_with("FNODE_")
            && name.contains(char::is_uppercase)
            && !is_listed(OF_MACHINE, name)
    };
    let own = std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let mut own: BTreeMap<String, String> = own.filter(|(name, _)| is_open(name)).collect();
    let is_code = |file: &&proto::ManifestFile| {
        matches!(file.kind, FileKind::File { size: 1.., .. }) && CODE.iter().any(|end| file.path.ends_with(end))
    };
    let mut code: Vec<&str> = files.files.iter().filter(is_code).map(|file| file.path.as_str()).collect();
    code.sort_by_cached_key(|path| path.matches('/').count());
    let (scripts, texts) =
        (scripts(dir, job), Vec::from_iter(code.iter().take(CODE_MAX.0).map(|path| read(&dir.join(os_path(path))))));
    let expanded = scripts.split('$').skip(1).filter_map(|rest| words(rest.trim_start_matches(['{', '('])).next());
    let used: BTreeSet<&str> =
        texts.iter().chain([&scripts]).flat_map(|text| variables_in(text)).chain(expanded).collect();
    own.retain(|name, _| used.contains(name.as_str()) || (passes && is_listed(OF_LIBRARIES, name)));

    let (mut passed, mut named) = (Vec::new(), Vec::new());
    for (name, value) in own {
        let value = relative(dir, job, &value);
        let is_plain = !value.contains('@')
            && !value.split(':').any(|it| it.starts_with('/'))
            && words(&value).flat_map(|it| it.split('_')).all(|it| it.len() <= WORD_MAX);
        if passes && is_plain && value.len() < 1_000 && !PRIVATE.iter().any(|part| name.to_uppercase().contains(part)) {
            job.env.insert(name.clone(), value);
            passed.push(name);
        } else {
            named.push(name);
        }
    }
    if !passed.is_empty() {
        say(&format!("fnode: the job gets your {}", passed.join(", ")));
    }
    if !named.is_empty() {
        say(&format!(
            "fnode: warning: the job does not get your {}, which its code may read; use --env NAME or --secret NAME",
            named.join(", ")
        ));
    }
}

/// Replaces the paths in a value that lead into `dir`, so that they mean the job's copy.
fn relative(dir: &Path, job: &SubmitRequest, value: &str) -> String {
    let (Ok(dir), start) = (dir.canonicalize(), job.chdir.as_ref().map_or(String::new(), |it| format!("{it}/"))) else {
        return value.to_owned();
    };
    let replace = |part: &str| {
        Path::new(part)
            .strip_prefix(&dir)
            .map_or_else(|_| part.to_owned(), |inside| relative_target(&start, &path_text(inside)))
    };
    value.split(':').map(replace).collect::<Vec<_>>().join(":")
}
