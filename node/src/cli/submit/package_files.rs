//! Chooses the file of a submitted directory that defines the Python environment, and tells the user about the choice.

use std::path::{Path, PathBuf};

use api::submit::{EnvironmentInfo, EnvironmentRuleOption};
use exec::environment::{Declared, declared_in, is_conda_file};
use proto::Manifest;
use proto::blob::FileKind;

use super::active_environment::REQUIREMENTS_FILE;
use crate::cli::args::SubmitArgs;
use crate::cli::error::CliError;
use crate::cli::output::say;

/// Additional path of requirements in projects of Foundations.
const CONFIG_REQUIREMENTS: &str = "config/requirements.txt";
/// Files that define an environment. The most explicit one comes first.
const ENVIRONMENT_FILES: [&str; 10] = [
    REQUIREMENTS_FILE,
    "requirements.txt",
    CONFIG_REQUIREMENTS,
    "pylock.toml",
    "uv.lock",
    "poetry.lock",
    "pyproject.toml",
    "environment.yml",
    "environment.yaml",
    "setup.py",
];
/// Files of tools that nodes do not run.
const FOREIGN_FILES: [&str; 5] = ["Pipfile", "Pipfile.lock", "pixi.toml", "pdm.lock", "conda-lock.yml"];
/// Files that belong together, because one tool reads them all.
const PROJECT_FILES: [&str; 4] = ["uv.lock", "poetry.lock", "pyproject.toml", "setup.py"];

/// The files of a bundle that may list packages.
#[derive(Clone, Debug, Default)]
pub(crate) struct PackageFiles {
    dir: PathBuf,
    /// Their paths and content ids.
    files: Vec<(String, String)>,
}

impl PackageFiles {
    pub(crate) fn of(dir: &Path, manifest: &Manifest) -> Self {
        let endings = [".txt", ".in", ".toml", ".lock", ".yml", ".yaml", "setup.py", "Pipfile"];
        let files = manifest.files.iter().filter(|file| endings.iter().any(|end| file.path.ends_with(end)));
        let files = files.filter_map(|file| match file.kind {
            FileKind::File { content, .. } => Some((file.path.clone(), content.to_string())),
            _ => None,
        });
        Self { dir: dir.to_owned(), files: files.collect() }
    }

    /// The environment that the options of `fnode submit` ask for.
    pub(crate) fn for_job(
        &self,
        args: &SubmitArgs,
        python: &str,
        is_quiet: bool,
    ) -> Result<Option<EnvironmentInfo>, CliError> {
        let environment = match &args.packages {
            Some(path) => Some(self.named(path, args.environment)?),
            None if args.no_env => None,
            None => self.choose(args.environment, is_quiet || args.image.is_some()),
        };
        Ok(environment.map(|found| EnvironmentInfo { python: python.to_owned(), ..found }))
    }

    /// The environment of the file that the user has named.
    pub(crate) fn named(&self, path: &str, rule: EnvironmentRuleOption) -> Result<EnvironmentInfo, CliError> {
        let found = self.files.iter().find(|file| file.0 == path.trim_start_matches("./"));
        let (path, content) = found.cloned().ok_or_else(|| {
            let what = format!("the submitted directory has no file {path} that lists packages");
            CliError::usage(what, "give the path of a requirements file, a pyproject.toml or an environment.yml in it")
        })?;
        Ok(EnvironmentInfo { path, content, python: String::new(), rule })
    }

    /// Chooses a file, and prints which one it is and which ones are ignored.
    pub(crate) fn choose(&self, rule: EnvironmentRuleOption, is_quiet: bool) -> Option<EnvironmentInfo> {
        let (used, ignored) = self.sort(rule);
        let list = ignored.join(", ");
        let note = match used {
            Some(REQUIREMENTS_FILE) => None,
            Some(used) if ignored.is_empty() => Some(format!("the packages come from {used}")),
            Some(used) => Some(format!("the packages come from {used}; ignored: {list} (choose with --packages)")),
            None if ignored.is_empty() => None,
            None => Some(format!(
                "no packages are installed; ignored: {list} (name a file with --packages, or use --active-env)"
            )),
        };
        if let Some(note) = note.filter(|_| !is_quiet) {
            say(&format!("fnode: {note}"));
        }
        self.named(used?, rule).ok()
    }

    /// Returns the file to use, and the others that declare packages. `config/requirements.txt` counts only with the
    /// lenient rule, which projects of Foundations use. conda cannot build on the packages of a node.
    fn sort(&self, rule: EnvironmentRuleOption) -> (Option<&str>, Vec<&str>) {
        let paths = || self.files.iter().map(|file| file.0.as_str());
        let read = |path: &Path| std::fs::read(self.dir.join(path)).ok();
        let declared = |path: &str| declared_in(Path::new(path), &read);
        let find = |name: &str| {
            paths().find(|path| *path == name).or_else(|| paths().find(|path| path.eq_ignore_ascii_case(name)))
        };
        let known = ENVIRONMENT_FILES.iter().filter_map(|name| find(name));
        let known: Vec<&str> =
            known.filter(|path| *path == REQUIREMENTS_FILE || declared(path) != Declared::Nothing).collect();
        let is_exact = rule == EnvironmentRuleOption::Exact;
        let is_conda = |path: &str| is_conda_file(Path::new(path));
        let mut usable = known.clone();
        usable.retain(|path| if is_exact { *path != CONFIG_REQUIREMENTS } else { !is_conda(path) });
        // A file may install another one, with `-r requirements.txt` or `-e .`.
        let includes = |path: &str, other: &str| {
            let text = String::from_utf8_lossy(&read(Path::new(path)).unwrap_or_default()).into_owned();
            text.lines().map(|line| line.trim_start_matches([' ', '-', '"', '\''])).any(|line| {
                let is_own = ["e .", "editable .", "."].iter().any(|start| line.starts_with(start));
                if PROJECT_FILES.contains(&other) { is_own } else { line.starts_with("r ") && line.contains(other) }
            })
        };
        let used = usable.first().map(|&first| {
            let is_less = |conda: &&str| includes(conda, first) || declared(first) == Declared::OwnPackage;
            let conda = usable.iter().copied().find(|path| is_conda(path) && first != REQUIREMENTS_FILE);
            conda.filter(is_less).unwrap_or(first)
        });
        let is_further = |path: &&str| {
            let is_near = !path.contains('/') || path.starts_with("requirements/");
            let is_listing = (path.contains("requirements") && path.ends_with(".txt"))
                || (is_conda(path) && (path.starts_with("env") || path.starts_with("conda")));
            FOREIGN_FILES.contains(path) || (is_near && is_listing && declared(path) != Declared::Nothing)
        };
        let further = paths().filter(|path| !known.contains(path)).filter(is_further);
        let is_read = |other: &str| {
            used.is_some_and(|used| {
                let are_one = PROJECT_FILES.contains(&used) && PROJECT_FILES.contains(&other);
                used == other || are_one || includes(used, other)
            })
        };
        (used, known.iter().copied().chain(further).filter(|path| !is_read(path)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sorted(rule: EnvironmentRuleOption, files: &[(&str, &str)]) -> String {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("config")).unwrap();
        files.iter().for_each(|(path, text)| std::fs::write(dir.path().join(path), text).unwrap());
        let files = files.iter().map(|file| (file.0.to_owned(), String::new())).collect();
        let files = PackageFiles { dir: dir.path().to_owned(), files };
        let (used, ignored) = files.sort(rule);
        format!("{} | {}", used.unwrap_or_default(), ignored.join(" "))
    }

    #[test]
    fn the_most_explicit_file_that_declares_packages_is_used() {
        let exact = |files: &[(&str, &str)]| sorted(EnvironmentRuleOption::Exact, files);
        let (project, conda) =
            (("pyproject.toml", "[project]\ndependencies = ['a']"), ("environment.yml", "dependencies: [a]"));
        assert_eq!(exact(&[project, ("requirements.txt", "a")]), "requirements.txt | pyproject.toml");
        assert_eq!(exact(&[project, ("requirements.txt", "-e .")]), "requirements.txt | ");
        assert_eq!(exact(&[project, ("requirements.txt", "# none"), ("uv.lock", "")]), "uv.lock | ");
        assert_eq!(exact(&[("pyproject.toml", "[tool.ruff]"), ("Pipfile", ""), ("env.yaml", "size: 3")]), " | Pipfile");
        assert_eq!(
            exact(&[("pyproject.toml", "[project]\n[build-system]"), conda]),
            "environment.yml | pyproject.toml"
        );
        let outer = ("environment.yml", "dependencies:\n  - pip:\n    - -r requirements.txt");
        assert_eq!(exact(&[("requirements.txt", "a"), outer]), "environment.yml | ");
        assert_eq!(exact(&[("Requirements.txt", "a")]), "Requirements.txt | ");
    }

    #[test]
    fn requirements_below_config_count_for_projects_of_foundations() {
        let files = [("config/requirements.txt", "a")];
        assert_eq!(sorted(EnvironmentRuleOption::Exact, &files), " | config/requirements.txt");
        assert_eq!(sorted(EnvironmentRuleOption::Lenient, &files), "config/requirements.txt | ");
    }
}
