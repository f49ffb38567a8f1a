//! Chooses the file of a submitted directory that defines the Python environment. The command line does that for new files,
//! and the node when the choice changes for files that it has.

use std::path::Path;

use api::error::ErrorBody;
use api::submit::{ACTIVE_PACKAGES, EnvironmentRuleOption, Packages, SubmitRequest};
use exec::environment::{Declared, declared_in, is_conda_file};
use proto::model::blob::FileKind;
use proto::model::job::EnvironmentSpec;
use proto::{ContentId, Manifest};

type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<Vec<u8>>;

/// Files that define an environment. The most explicit one comes first.
const ENVIRONMENT_FILES: [&str; 9] = [
    "requirements.txt",
    "config/requirements.txt",
    "pylock.toml",
    "uv.lock",
    "poetry.lock",
    "pyproject.toml",
    "environment.yml",
    "environment.yaml",
    "setup.py",
];
/// Files of tools that nodes do not run.
const FOREIGN_FILES: [&str; 6] = ["Pipfile", "Pipfile.lock", "pixi.toml", "pixi.lock", "pdm.lock", "conda-lock.yml"];
/// Files that belong together, because one tool reads them all.
const PROJECT_FILES: [&str; 4] = ["uv.lock", "poetry.lock", "pyproject.toml", "setup.py"];

/// The files of a bundle that may list packages.
#[derive(Clone, Debug, Default)]
pub struct PackageFiles {
    /// Their paths and content ids.
    files: Vec<(String, ContentId)>,
}

impl PackageFiles {
    #[must_use]
    pub fn of(manifest: &Manifest) -> Self {
        let endings = [".txt", ".in", ".toml", ".lock", ".yml", ".yaml", "setup.py", "Pipfile"];
        let files = manifest.files.iter().filter(|file| endings.iter().any(|end| file.path.ends_with(end)));
        let files = files.filter_map(|file| match file.kind {
            FileKind::File { content, .. } => Some((file.path.clone(), content)),
            _ => None,
        });
        Self { files: files.collect() }
    }

    /// The environment that the job asks for, and a note for the user if it was chosen automatically.
    ///
    /// # Errors
    /// The file that the job names is not there.
    pub fn for_job(
        &self,
        job: &SubmitRequest,
        read: ReadFile<'_>,
    ) -> Result<(Option<EnvironmentSpec>, Option<String>), ErrorBody> {
        let packages = job.packages();
        let (dir, own) = self.start(job, read);
        let is_below = dir != Path::new("");
        let nearest =
            own.sort(job.rule(), &|path| read(&dir.join(path))).0.map(|it| dir.join(it).display().to_string());
        let (path, note) = match &packages {
            Packages::None => (None, None),
            Packages::Active => (Some(ACTIVE_PACKAGES), None),
            Packages::File(path) => (Some(path.trim_start_matches("./")), None),
            Packages::Automatic if is_below && nearest.is_none() => (None, None),
            Packages::Automatic if is_below && let Some(path) = &nearest => {
                let above =
                    self.sort(job.rule(), read).0.map(|top| format!("; ignored: {top} (choose with --packages)"));
                (Some(path.as_str()), Some(format!("the packages come from {path}{}", above.unwrap_or_default())))
            }
            Packages::Automatic => self.choose(job.rule(), read),
        };
        for extra in &job.extras {
            exec::environment::check_extra(path.map(Path::new), extra, &read)
                .map_err(|(why, hint)| ErrorBody::bad_input(why, hint))?;
        }
        let Some(path) = path else { return Ok((None, note)) };
        let (path, content) = self.files.iter().find(|file| file.0 == path).cloned().ok_or_else(|| match packages {
            Packages::Active => ErrorBody::bad_input("--active-env needs new files", "give the directory as well"),
            _ => ErrorBody::bad_input(
                format!("the submitted directory has no file {path} that lists packages"),
                "give --packages a requirements file, a pyproject.toml or an environment.yml in it",
            ),
        })?;
        Ok((Some(EnvironmentSpec { path, content, python: job.python.clone(), rule: job.rule().into() }), note))
    }

    /// The file with the packages of a job that lists none in a form which nodes read.
    #[must_use]
    pub fn unread(&self, job: &SubmitRequest, read: ReadFile<'_>) -> Option<String> {
        if job.packages() != Packages::Automatic || job.image.is_some() || job.rule() != EnvironmentRuleOption::Exact {
            return None;
        }
        let (dir, own) = self.start(job, read);
        let read = |path: &Path| read(&dir.join(path));
        let foreign = own.foreign(&read).filter(|_| own.sort(job.rule(), &read).0.is_none())?;
        Some(dir.join(foreign).display().to_string())
    }

    /// The nearest directory from that in which the job starts upwards that declares packages, and the files in it.
    fn start<'a>(&self, job: &'a SubmitRequest, read: ReadFile<'_>) -> (&'a Path, Self) {
        for dir in
            Path::new(job.chdir.as_deref().unwrap_or_default()).ancestors().filter(|dir| dir.file_name().is_some())
        {
            let inside =
                |(path, id): &(String, _)| Some((Path::new(path).strip_prefix(dir).ok()?.to_str()?.to_owned(), *id));
            let own = Self { files: self.files.iter().filter_map(inside).collect() };
            let read = |path: &Path| read(&dir.join(path));
            if own.sort(job.rule(), &read).0.is_some() || own.foreign(&read).is_some() {
                return (dir, own);
            }
        }
        (Path::new(""), self.clone())
    }

    /// The file of a tool that nodes do not run.
    fn foreign(&self, read: ReadFile<'_>) -> Option<&'static str> {
        let has = |name: &&str| self.files.iter().any(|file| file.0 == *name);
        let has_pixi = |name: &&str| {
            let text = String::from_utf8_lossy(&read(Path::new(name)).unwrap_or_default()).into_owned();
            text.lines().any(|line| line.trim_start().starts_with("[tool.pixi") && line.contains("dependencies"))
        };
        FOREIGN_FILES.into_iter().find(has).or_else(|| Some("pyproject.toml").filter(has).filter(has_pixi))
    }

    /// The file to use, and a note that says which one it is and which ones are ignored.
    fn choose(&self, rule: EnvironmentRuleOption, read: ReadFile<'_>) -> (Option<&str>, Option<String>) {
        let (used, mut ignored) = self.sort(rule, read);
        // The active environment has the packages of these.
        ignored.retain(|path| used.is_some() || self.foreign(read).is_none() || !is_of_project(path));
        let list = ignored.join(", ");
        let note = match used {
            Some(used) if ignored.is_empty() => Some(format!("the packages come from {used}")),
            Some(used) => Some(format!("the packages come from {used}; ignored: {list} (choose with --packages)")),
            None if ignored.is_empty() => None,
            None => Some(format!("the job gets your active Python; ignored: {list} (name a file with --packages)")),
        };
        (used, note)
    }

    /// Returns the file to use, and the others that declare packages. conda cannot build on the packages of a node.
    fn sort(&self, rule: EnvironmentRuleOption, read: ReadFile<'_>) -> (Option<&str>, Vec<&str>) {
        let paths = || self.files.iter().map(|file| file.0.as_str());
        let declared = |path: &str| declared_in(Path::new(path), &read);
        let find = |name: &str| {
            paths().find(|path| *path == name).or_else(|| paths().find(|path| path.eq_ignore_ascii_case(name)))
        };
        let known = ENVIRONMENT_FILES.iter().filter_map(|name| find(name));
        let known: Vec<&str> = known.filter(|path| declared(path) != Declared::Nothing).collect();
        let is_exact = rule == EnvironmentRuleOption::Exact;
        let is_conda = |path: &str| is_conda_file(Path::new(path));
        let mut usable = known.clone();
        usable.retain(|path| is_exact || !is_conda(path));
        // The other tool has a lock or further packages for this project.
        let has_own_lock = known.iter().any(|path| path.ends_with(".lock"));
        if is_exact && !has_own_lock && self.foreign(read).is_some() {
            usable.retain(|path| !PROJECT_FILES.contains(path));
        }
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
            let conda = usable.iter().copied().find(|path| is_conda(path));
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

fn is_of_project(path: &str) -> bool {
    FOREIGN_FILES.contains(&path) || PROJECT_FILES.contains(&path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sorted(rule: EnvironmentRuleOption, files: &[(&str, &str)]) -> String {
        let read = |path: &Path| files.iter().find(|file| Path::new(file.0) == path).map(|file| file.1.into());
        let listed = PackageFiles { files: files.iter().map(|file| (file.0.to_owned(), ContentId([0; 32]))).collect() };
        let (used, ignored) = listed.sort(rule, &read);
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
        assert_eq!(exact(&[project, ("pdm.lock", "")]), " | pyproject.toml pdm.lock");
        assert_eq!(exact(&[("Requirements.txt", "a")]), "Requirements.txt | ");
    }

    #[test]
    fn requirements_below_config_count_with_every_rule() {
        let files = [("config/requirements.txt", "a")];
        assert_eq!(sorted(EnvironmentRuleOption::Exact, &files), "config/requirements.txt | ");
        assert_eq!(sorted(EnvironmentRuleOption::Lenient, &files), "config/requirements.txt | ");
    }
}
