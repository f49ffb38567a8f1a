//! Finds out which tool installs a project. The command line, the node that accepts a job and the node that builds its
//! environment all ask here. The packages themselves are left to that tool.

use std::path::{Path, PathBuf};

use toml::{Table, Value};

use super::EnvironmentError;
use super::recipe::requirements_need_project;
use super::versions::pinned_python;
use super::wishes::normal_name;

/// Returns a file of a project by its path, or `None` if there is none.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<Vec<u8>>;

/// The files that describe a project as a whole.
pub(super) const PROJECT_FILES: [&str; 5] = ["pyproject.toml", "uv.lock", "poetry.lock", "setup.py", "setup.cfg"];
/// What the path of a dependency follows if it is relative to its project.
const RELATIVE_MARKS: [&str; 4] = ["${PROJECT_ROOT}/", "{root:uri}/", "@ ./", "@ file:./"];

/// How a project is installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    /// It declares no packages.
    Nothing,
    /// It only lists dependencies.
    List,
    /// `pip install -e .`
    Editable,
    Uv,
    Poetry,
}

/// The versions of Python that a project asks for. Both may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PythonWish {
    /// A constraint, such as `>=3.12`.
    pub(super) allowed: String,
    /// The version in `.python-version`, such as `3.12`.
    pub(super) pinned: String,
}

#[derive(Debug)]
pub(super) struct Project {
    pub(super) method: Method,
    pub(super) python: PythonWish,
    /// The content of `pyproject.toml`. Empty if there is none.
    pub(super) settings: Value,
}

/// What a file says about the packages of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Declared {
    Nothing,
    /// The project is a package, and the file lists no dependencies.
    OwnPackage,
    Dependencies,
}

fn name_of(file: &Path) -> &str {
    file.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Whether this is the name of an environment file of conda.
#[must_use]
pub fn is_conda_file(file: &Path) -> bool {
    file.extension().is_some_and(|end| end == "yml" || end == "yaml")
}

pub(super) fn is_project_file(file: &Path) -> bool {
    PROJECT_FILES.contains(&name_of(file))
}

pub(super) fn text_in(read: ReadFile, file: &Path) -> Option<String> {
    proto::text::decode(&read(file)?).ok()
}

/// A file that cannot be read counts as one with dependencies, so that its job fails with the cause.
#[must_use]
pub fn declared_in(file: &Path, read: ReadFile) -> Declared {
    let has_line = |wanted: fn(&str) -> bool| text_in(read, file).is_none_or(|text| text.lines().any(wanted));
    let has_dependencies = if is_conda_file(file) {
        has_line(|line| line.trim_start().starts_with("dependencies"))
    } else if is_project_file(file) {
        let Ok(project) = Project::read(file, read) else { return Declared::Dependencies };
        match project.method {
            Method::Nothing => false,
            Method::Editable | Method::Uv if project.dependencies().is_empty() => return Declared::OwnPackage,
            _ => true,
        }
    } else {
        has_line(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#'))
    };
    if has_dependencies { Declared::Dependencies } else { Declared::Nothing }
}

/// Whether the file only makes its project a package, and names no other one.
#[must_use]
pub fn lists_nothing(file: &Path, read: ReadFile) -> bool {
    let project = Project::read(file, read).ok().filter(|_| is_project_file(file));
    let Some(project) = project.filter(|project| project.method == Method::Editable) else { return false };
    let beside = ["setup.py", "setup.cfg"].map(|name| text_in(read, &file.with_file_name(name)).unwrap_or_default());
    let setup = String::from_iter(beside.concat().split_whitespace()).replace("install_requires=[]", "");
    project.dependencies().is_empty()
        && !strings(&project.settings, "project.dynamic").contains(&"dependencies")
        && at(&project.settings, "tool.flit.metadata").is_none()
        && !setup.contains("install_requires")
}

/// Whether this file needs more than a list of packages from an index: the project's own tool, or its local packages.
#[must_use]
pub fn needs_project(file: &Path, read: ReadFile) -> bool {
    if is_project_file(file) {
        let is_plain = |project: Project| project.method == Method::List && project.python == PythonWish::default();
        let is_utf8 = read(file).is_some_and(|bytes| std::str::from_utf8(&bytes).is_ok());
        return !(is_utf8 && Project::read(file, read).is_ok_and(is_plain));
    }
    if name_of(file).starts_with("pylock.") {
        return text_in(read, file).is_some_and(|text| text.contains("directory") || text.contains("path ="));
    }
    is_conda_file(file) || requirements_need_project(file, read)
}

/// Checks that the packages in `file` can have this extra. pip would only warn.
///
/// # Errors
/// The cause and the remedy.
pub fn check_extra(file: Option<&Path>, extra: &str, read: ReadFile) -> Result<(), (String, String)> {
    let Some(file) = file.filter(|file| is_project_file(file)) else {
        let cause = "--extra needs packages that come from a pyproject.toml or a setup.py";
        return Err((cause.to_owned(), "name that file with --packages, or leave out --extra".to_owned()));
    };
    let Ok(Project { settings, .. }) = Project::read(file, read) else { return Ok(()) };
    let tables = ["project.optional-dependencies", "tool.poetry.extras"].map(|path| at(&settings, path)?.as_table());
    let known: Vec<String> = tables.into_iter().flatten().flat_map(Table::keys).map(|name| normal_name(name)).collect();
    let is_computed =
        at(&settings, "project").is_none() || strings(&settings, "project.dynamic").contains(&"optional-dependencies");
    if known.contains(&normal_name(extra)) || (known.is_empty() && is_computed) {
        return Ok(());
    }
    let remedy =
        if known.is_empty() { "leave out --extra".to_owned() } else { format!("choose among {}", known.join(", ")) };
    Err((format!("the project has no extra {extra}"), remedy))
}

/// The value at a path such as `tool.uv`.
pub(super) fn at<'a>(value: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(value, |value, key| value.get(key))
}

pub(super) fn parse(file: &Path, text: &str) -> Result<Value, EnvironmentError> {
    text.parse::<Table>().map(Value::Table).map_err(|error| {
        let line = error.span().and_then(|span| text.get(..span.start)).map_or(0, |seen| seen.matches('\n').count());
        let reason = format!("line {}: {}", line + 1, error.message().replace('\n', ", "));
        EnvironmentError::PyProject { file: file.display().to_string(), reason }
    })
}

impl Project {
    /// `file` is one of [`PROJECT_FILES`].
    pub(super) fn read(file: &Path, read: ReadFile) -> Result<Self, EnvironmentError> {
        let beside = |name: &str| text_in(read, &file.with_file_name(name));
        let settings = parse(&file.with_file_name("pyproject.toml"), &beside("pyproject.toml").unwrap_or_default())?;
        let has = |paths: &[&str]| paths.iter().any(|path| at(&settings, path).is_some());
        let (script, config) = (beside("setup.py").unwrap_or_default(), beside("setup.cfg").unwrap_or_default());
        let has_setup = (script.contains("setup(") && (script.contains("setuptools") || script.contains("distutils")))
            || (config.contains("[metadata]") && has(&["build-system"]));
        let is_dynamic = strings(&settings, "project.dynamic").contains(&"dependencies");
        let is_package = has_setup
            || has(&["tool.flit.metadata"])
            || (has(&["project"]) && (is_dynamic || has(&["build-system", "tool.setuptools"])));
        let dependencies = strings(&settings, "project.dependencies");
        let is_listed = at(&settings, "project.dependencies").is_some_and(|list| *list != Value::Array(Vec::new()));
        let only_uv_installs = has(&["dependency-groups.dev", "tool.uv.dev-dependencies", "tool.uv.default-groups"])
            || at(&settings, "tool.uv.package") == Some(&Value::Boolean(true))
            || dependencies.iter().any(|line| !is_package && relative_path(line).is_some());
        let is_for_uv = has(&["tool.uv"]) || beside("uv.toml").is_some() || beside("uv.lock").is_some();
        let is_for_poetry = has(&["tool.poetry.dependencies", "tool.poetry.group", "tool.poetry.source"])
            || has(&["tool.poetry.name", "tool.poetry.dev-dependencies"])
            || (has(&["project", "tool.poetry"]) && beside("poetry.lock").is_some());
        let is_of_uv = has(&["tool.uv.workspace"])
            || (has(&["project"]) && (only_uv_installs || (is_for_uv && (is_listed || is_package))));
        let method = match name_of(file) {
            "setup.py" | "setup.cfg" if has_setup => Method::Editable,
            "setup.py" | "setup.cfg" => Method::Nothing,
            "uv.lock" if is_of_uv => Method::Uv,
            "uv.lock" => Method::Nothing,
            "poetry.lock" if !is_for_poetry => Method::Nothing,
            _ if is_for_poetry => Method::Poetry,
            _ if is_of_uv => Method::Uv,
            _ if is_package => Method::Editable,
            _ if is_listed => Method::List,
            _ => Method::Nothing,
        };
        let stated = ["project.requires-python", "tool.poetry.dependencies.python"];
        let stated = stated.iter().find_map(|path| at(&settings, path)?.as_str());
        let allowed = stated.or_else(|| python_requires(&script, &config)).unwrap_or_default().to_owned();
        let pinned = pinned_python(&beside(".python-version").unwrap_or_default());
        Ok(Self { method, python: PythonWish { allowed, pinned }, settings })
    }

    pub(super) fn dependencies(&self) -> Vec<&str> {
        strings(&self.settings, "project.dependencies")
    }
}

fn strings<'a>(value: &'a Value, path: &str) -> Vec<&'a str> {
    at(value, path).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str).collect()
}

/// The constraint in `setup.py`, if it is a plain text, or in `setup.cfg`.
fn python_requires<'a>(script: &'a str, config: &'a str) -> Option<&'a str> {
    let value = |text: &'a str| text.split_once("python_requires")?.1.trim_start().strip_prefix('=');
    let quoted = value(script).and_then(|rest| rest.trim_start().strip_prefix(['"', '\''])?.split(['"', '\'']).next());
    quoted.or_else(|| value(config)?.lines().next().map(str::trim))
}

fn relative_path(requirement: &str) -> Option<&str> {
    RELATIVE_MARKS.iter().find_map(|mark| requirement.split_once(mark))?.1.split([' ', ';']).next()
}

/// The local packages in a `pyproject.toml` or a lock file, and whether each is editable.
pub(super) fn local_packages(settings: &Value) -> Vec<(PathBuf, bool)> {
    let places = ["project", "dependency-groups", "tool.uv.sources", "packages", "package"];
    let of_poetry = ["tool.poetry.dependencies", "tool.poetry.dev-dependencies", "tool.poetry.group"];
    let mut pending: Vec<&Value> = places.iter().chain(&of_poetry).filter_map(|path| at(settings, path)).collect();
    let mut found = Vec::new();
    while let Some(value) = pending.pop() {
        match value {
            Value::String(line) => found.extend(relative_path(line).map(|path| (path.into(), false))),
            Value::Array(values) => pending.extend(values),
            Value::Table(table) => {
                let is_editable = ["editable", "develop"].iter().any(|key| table.get(*key) == Some(&true.into()));
                let path = ["path", "directory"].iter().find_map(|key| table.get(*key)?.as_str());
                found.extend(path.map(|path| (path.into(), is_editable)));
                // The metadata in `uv.lock` repeats the sources, with paths that may be relative to other members.
                pending.extend(table.iter().filter(|(key, _)| *key != "metadata").map(|(_, value)| value));
            }
            _ => {}
        }
    }
    found
}

/// The indexes that a project of uv has used without naming them, because they were settings of its user. uv would
/// take a lock with other indexes than those of the node as outdated. The index with the most packages is the first.
pub(super) fn unnamed_indexes(lock: &Value, named: &str) -> Vec<String> {
    let packages = at(lock, "package").and_then(Value::as_array).into_iter().flatten();
    let all: Vec<&str> = packages.filter_map(|package| at(package, "source.registry")?.as_str()).collect();
    let mut urls = all.clone();
    urls.retain(|url| url.contains("://") && !named.contains(url.trim_end_matches('/')));
    urls.sort_unstable();
    urls.dedup();
    urls.sort_by_key(|url| std::cmp::Reverse(all.iter().filter(|other| *other == url).count()));
    urls.into_iter().map(str::to_owned).collect()
}

/// The index that a table of uv's settings puts in the place of the public one.
pub(super) fn default_index(uv: &Value) -> Option<&str> {
    let mut indexes = uv.get("index").and_then(Value::as_array).into_iter().flatten();
    let default = indexes.find(|index| index.get("default") == Some(&true.into()));
    default.and_then(|index| index.get("url")).or(uv.get("index-url"))?.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with<T>(files: &[(&str, &str)], ask: impl Fn(&Path, ReadFile) -> T) -> T {
        let read = |path: &Path| files.iter().find(|file| Path::new(file.0) == path).map(|file| file.1.into());
        ask(Path::new(files[0].0), &read)
    }

    #[test]
    fn the_files_of_a_project_choose_its_tool() {
        let setup = ("setup.py", "from setuptools import setup\nsetup(python_requires='>=3.9')");
        for (text, beside, method) in [
            ("[tool.ruff]\nline-length = 100", None, Method::Nothing),
            ("[build-system]\nrequires = []", None, Method::Nothing),
            ("[project]\nname = 'a'\ndependencies = []", Some(("uv.lock", "")), Method::Nothing),
            ("[tool.ruff]", Some(("setup.py", "download_data()")), Method::Nothing),
            ("[build-system]\nrequires = []", Some(setup), Method::Editable),
            ("[project]\ndynamic = ['dependencies']", None, Method::Editable),
            ("[project]\ndependencies = ['a']", None, Method::List),
            ("[project]\ndependencies = ['a']", Some(("uv.toml", "")), Method::Uv),
            ("[project]\ndependencies = ['a']\n[tool.uv.sources]", None, Method::Uv),
            ("[tool.uv.workspace]", None, Method::Uv),
            ("[project]\n[tool.poetry.dependencies]\na = '1'", None, Method::Poetry),
        ] {
            let files: Vec<_> = [("pyproject.toml", text)].into_iter().chain(beside).collect();
            assert_eq!(with(&files, Project::read).unwrap().method, method, "{text}");
        }
        assert_eq!(with(&[setup], Project::read).unwrap().python.allowed, ">=3.9");
    }

    #[test]
    fn only_jobs_that_earlier_releases_get_right_may_run_on_them() {
        let needs = |name, text| with(&[(name, text), ("more.txt", "-e .")], needs_project);
        assert!(!needs("requirements.txt", "a==1 --hash=sha256:1\n-r requirements.txt"));
        assert!(!needs("pyproject.toml", "[project]\ndependencies = ['a']"));
        for text in ["-r more.txt", "--extra-index-url http://a\nb", "a -f http://b", "./a"] {
            assert!(needs("requirements.txt", text), "{text}");
        }
        assert!(needs("pyproject.toml", "[project]\ndependencies = ['a']\nrequires-python = '>=3.12'"));
        assert!(needs("uv.lock", "") && needs("environment.yml", ""));
    }
}
