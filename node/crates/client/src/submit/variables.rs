//! Sends the variables of this process to the node, which keeps them privately for the user's jobs.
//! `foundations/_shell.py` does the same for the Python package.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use api::submit::SubmitRequest;
use api::submit::shell::{ShellInfo, ShellRequest, own_value};
use proto::Manifest;
use proto::model::blob::{path_text, relative_target};
use proto::private::machine::is_of_machine;
use proto::private::shell::path_at;
use proto::version::Pattern;

use crate::Client;
use crate::error::ClientError;

const IMPORT_PATH: &str = "PYTHONPATH";

/// Stores the variables that `job` gets. `source` is its directory, with all files that are not ignored.
pub(super) async fn store(
    client: &mut Client,
    job: &SubmitRequest,
    source: Option<(&Path, &Manifest)>,
) -> Result<ShellInfo, ClientError> {
    let dir = source.map(|(dir, _)| dir);
    let settings = local::project_file::read(dir.unwrap_or(Path::new("."))).map_err(ClientError::Wrong)?;
    let mut named = job.shell_choice.named.clone();
    if let Some(unset) = named.iter().find(|name| std::env::var_os(name).is_none()) {
        let remedy = "export it, or write KEY=VALUE (for a Python environment, use --active-env)";
        return Err(ClientError::usage(format!("--env {unset}: no such variable is set here"), remedy));
    }
    let for_build = job.build_env.iter().filter(|(name, value)| **value == own_value(name)).map(|(name, _)| name);
    named.extend(for_build.filter(|name| std::env::var_os(name).is_some() && !job.env.contains_key(*name)).cloned());
    let withheld = match job.shell_choice.has_no_others {
        true => vec!["*".to_owned()],
        false => [settings.withhold, crate::user_settings::withheld().map_err(|it| ClientError::Wrong(it.0))?].concat(),
    };
    let variables = variables(&named, &withheld)?;
    let directories = dir.map(paths_of).unwrap_or_default();
    let mut unsent = Vec::new();
    for (value, root) in variables.values().flat_map(|value| directories.iter().map(move |root| (value, root))) {
        let paths = value.match_indices(root).map(|(start, _)| path_at(value, start));
        let is_unsent = |path: &&str| source.is_some_and(|(_, files)| is_left_behind(Path::new(root), files, path));
        unsent.extend(paths.filter(is_unsent).map(str::to_owned));
    }
    let shown = settings.variables;
    let request = ShellRequest {
        user: crate::named_user(),
        variables,
        named,
        shown,
        directories,
        unsent,
        python: super::shell_python::describe(job, dir),
        ..ShellRequest::default()
    };
    client.post("/shells", &request).await
}

fn variables(named: &BTreeSet<String>, withheld: &[String]) -> Result<BTreeMap<String, String>, ClientError> {
    if let Some(text) = withheld.iter().find(|text| text.contains(|it: char| it.is_whitespace() || ",;$=".contains(it)))
    {
        return Err(ClientError::Wrong(format!(
            "withhold: {text:?} is no name of a variable; list each name by itself, without $"
        )));
    }
    let patterns = withheld.iter().filter(|text| !text.is_empty()).map(|text| Pattern::parse(text));
    let patterns: Vec<Pattern> =
        patterns.collect::<Result<_, _>>().map_err(|error| ClientError::Wrong(format!("withhold: {error}")))?;
    let mut all = BTreeMap::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        let is_named = named.contains(&name);
        if !is_named && patterns.iter().any(|pattern| pattern.matches(&name)) {
            continue;
        }
        match value.into_string() {
            Ok(value) => drop(all.insert(name, value)),
            Err(_) if is_of_machine(&name) && !is_named => {}
            Err(_) => {
                let remedy = "unset it, or list it under withhold in fnode.toml";
                return Err(ClientError::usage(
                    format!("the variable {name} is not UTF-8, so no job can get it"),
                    remedy,
                ));
            }
        }
    }
    // Every job has `foundations`, in the version of its node.
    if let Some(path) = all.remove(IMPORT_PATH) {
        let has_package =
            |part: &str| part.starts_with('/') && Path::new(part).join("foundations/__init__.py").is_file();
        let rest = Vec::from_iter(path.split(':').filter(|part| !has_package(part))).join(":");
        all.extend((!rest.is_empty()).then(|| (IMPORT_PATH.to_owned(), rest)));
    }
    Ok(all)
}

/// The real path of a directory, and the one with links that the shell has for it.
pub(super) fn paths_of(dir: &Path) -> Vec<String> {
    let Ok(real) = dir.canonicalize() else { return Vec::new() };
    let of_shell = Path::new(&std::env::var_os("PWD").unwrap_or_default()).join(dir);
    let linked =
        of_shell.ancestors().filter(|path| path.is_absolute() && path.canonicalize().is_ok_and(|it| it == real));
    let mut paths = BTreeSet::from_iter(linked.map(|path| path.components().collect::<std::path::PathBuf>()));
    paths.insert(real);
    paths.iter().filter_map(|path| path.to_str()).map(str::to_owned).collect()
}

/// Whether `path` is in the directory `root`, but not among its `files`. The job may still make one that does not exist.
fn is_left_behind(root: &Path, files: &Manifest, path: &str) -> bool {
    let Ok(inside) = Path::new(path).strip_prefix(root) else { return false };
    let inside = path_text(inside);
    let inside = inside.trim_end_matches('/');
    !inside.is_empty() && files.get(inside).is_none() && files.below(inside).is_empty() && Path::new(path).exists()
}

/// Lets the `PYTHONPATH` of `--env` lead into the job's copy of `dir`. A folder that the job does not get, such as an
/// ignored one, keeps its path.
pub(super) fn adapt_import_path(dir: &Path, files: &Manifest, job: &mut SubmitRequest) {
    let Some(value) = job.env.get(IMPORT_PATH) else { return };
    let root = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let start = job.chdir.as_ref().map_or(String::new(), |chdir| format!("{chdir}/"));
    let mut parts = Vec::new();
    for part in value.split(':') {
        parts.push(match Path::new(part).strip_prefix(&root) {
            Ok(inside) if !is_left_behind(&root, files, part) => relative_target(&start, &path_text(inside)),
            _ => part.to_owned(),
        });
    }
    job.env.insert(IMPORT_PATH.to_owned(), parts.join(":"));
}
