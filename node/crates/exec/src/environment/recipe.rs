//! The input of a build. Reads a requirements file, a lock file or a `pyproject.toml`, together with the files that it
//! refers to. The result is hashed for the key of the environment, and passed to the build. Does not install anything.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::{Component, Path, PathBuf};

use super::{EnvironmentError, EnvironmentRequest, RecipeKind};

/// Maximum size of a requirements file in bytes. The lock file of a large project has about 5 MB.
const FILE_MAX: u64 = 16 << 20;
/// Maximum number of requirements files that include each other.
const INCLUDED_MAX: usize = 64;
/// Maximum number of files in a local package. More files are probably data.
const TREE_FILES_MAX: usize = 100_000;

/// The installation method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Install {
    /// `pip install -r FILE`, with pip or uv.
    Requirements,
    /// `uv pip install -r pylock.toml`. pip does not support this format yet.
    PyLock,
    /// `uv sync --frozen`.
    UvSync,
}

/// The input of one build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Recipe {
    pub(super) install: Install,
    /// The path in the project of the file that the tool reads.
    pub(super) file: PathBuf,
    /// The files that the build needs, by their path in the project.
    pub(super) files: BTreeMap<PathBuf, Vec<u8>>,
    /// The same files without comments and blank lines. They are part of the key.
    normal: BTreeMap<PathBuf, Vec<u8>>,
    /// The whole project, if a requirement is a path in it. It is then copied, and is part of the key.
    pub(super) tree: Option<Tree>,
}

/// A project directory with its hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tree {
    pub(super) root: PathBuf,
    digest: blake3::Hash,
}

impl Recipe {
    /// Reads the requirements of `wanted`. Returns `None` if there is nothing to install. Blocks.
    pub(super) fn read(wanted: &EnvironmentRequest) -> Result<Option<Self>, EnvironmentError> {
        let file = inside(Path::new(&wanted.file_name)).ok_or_else(|| EnvironmentError::OutsideProject {
            file: wanted.file_name.clone(),
            line: wanted.file_name.clone(),
        })?;
        let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        match wanted.kind {
            RecipeKind::PyProject => from_pyproject(wanted),
            RecipeKind::Lock if name == "uv.lock" => from_uv_lock(wanted, file).map(Some),
            RecipeKind::Lock if name.starts_with("pylock.") => {
                Ok(Some(Self::of_one_file(Install::PyLock, file, &wanted.bytes)))
            }
            RecipeKind::Lock if ["poetry.lock", "Pipfile.lock", "pdm.lock"].contains(&name) => {
                Err(EnvironmentError::Unsupported { file: wanted.file_name.clone() })
            }
            RecipeKind::Lock | RecipeKind::Requirements => from_requirements(wanted, file),
        }
    }

    /// Adds everything that affects the resulting environment to the key.
    pub(super) fn hash_into(&self, hasher: &mut blake3::Hasher) {
        frame(hasher, format!("{:?}", self.install).as_bytes());
        for (path, bytes) in &self.normal {
            frame(hasher, path.as_os_str().as_encoded_bytes());
            frame(hasher, bytes);
        }
        match &self.tree {
            Some(tree) => frame(hasher, tree.digest.as_bytes()),
            None => frame(hasher, b""),
        }
    }

    /// The options in the requirements that name indexes, as arguments for pip and uv.
    pub(super) fn index_options(&self) -> Vec<String> {
        let lines = self.normal.values().flat_map(|bytes| std::str::from_utf8(bytes).unwrap_or_default().lines());
        let argument = |line: &str| {
            let main = option_value(line, &["-i"], &["--index-url"]).map(|url| format!("--index-url={url}"));
            main.or_else(|| Some(format!("--extra-index-url={}", option_value(line, &[], &["--extra-index-url"])?)))
        };
        lines.filter_map(argument).collect()
    }

    fn of_one_file(install: Install, file: PathBuf, bytes: &[u8]) -> Self {
        let files = BTreeMap::from([(file.clone(), bytes.to_vec())]);
        Self { install, file, normal: files.clone(), files, tree: None }
    }
}

/// Adds a field with its length, so that different lists of fields never result in the same bytes.
pub(super) fn frame(hasher: &mut blake3::Hasher, bytes: &[u8]) {
    hasher.update(&(bytes.len() as u64).to_le_bytes()).update(bytes);
}

fn from_requirements(wanted: &EnvironmentRequest, file: PathBuf) -> Result<Option<Recipe>, EnvironmentError> {
    let mut recipe = Recipe {
        install: Install::Requirements,
        file: file.clone(),
        files: BTreeMap::new(),
        normal: BTreeMap::new(),
        tree: None,
    };
    let mut needs_tree = false;
    let mut installs = false;
    let mut pending = vec![(file, wanted.bytes.clone())];
    while let Some((path, bytes)) = pending.pop() {
        if recipe.files.len() >= INCLUDED_MAX {
            return Err(EnvironmentError::TooLarge { file: wanted.file_name.clone() });
        }
        let mut lines = logical_lines(&text_of(&path, &bytes)?);
        let count = lines.len();
        if wanted.is_layered {
            lines.retain(|line| !names_foundations(line));
        }
        let normal = lines.join("\n").into_bytes();
        recipe.files.insert(path.clone(), if lines.len() < count { normal.clone() } else { bytes });
        recipe.normal.insert(path.clone(), normal);
        for line in &lines {
            match classify(line) {
                RequirementLine::Include(target) => {
                    let target = inside(&path.parent().unwrap_or(Path::new("")).join(&target))
                        .ok_or_else(|| outside(&path, line))?;
                    if !recipe.files.contains_key(&target) && pending.iter().all(|(waiting, _)| *waiting != target) {
                        let bytes = read_project_file(wanted, &target)?;
                        pending.push((target, bytes));
                    }
                }
                RequirementLine::Local => (installs, needs_tree) = (true, true),
                RequirementLine::LocalOption => needs_tree = true,
                RequirementLine::Package => installs = true,
                RequirementLine::Option => {}
            }
        }
    }
    if !installs {
        return Ok(None);
    }
    if needs_tree {
        let root = project_root(wanted)?;
        let digest = digest_tree(&root)?;
        recipe.tree = Some(Tree { root, digest });
    }
    Ok(Some(recipe))
}

/// Uses only the dependencies. The project itself runs from the job's copy of the bundle, so changes of its code need
/// no new environment. To install the project too, use a requirements file with `-e .`.
fn from_pyproject(wanted: &EnvironmentRequest) -> Result<Option<Recipe>, EnvironmentError> {
    let bad = |reason: &str| EnvironmentError::PyProject { file: wanted.file_name.clone(), reason: reason.to_owned() };
    let text = text_of(Path::new(&wanted.file_name), &wanted.bytes)?;
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| bad(error.message()))?;
    let Some(project) = table.get("project").and_then(toml::Value::as_table) else {
        return Err(bad("it has no [project] table"));
    };
    let lists = |key: &str| project.get(key).and_then(toml::Value::as_array);
    if lists("dynamic").is_some_and(|names| names.iter().any(|name| name.as_str() == Some("dependencies"))) {
        return Err(bad("its dependencies are dynamic"));
    }
    let mut lines = Vec::new();
    for dependency in lists("dependencies").map_or(&[][..], Vec::as_slice) {
        let line = dependency.as_str().ok_or_else(|| bad("a dependency is not a text"))?.trim();
        // A line break would start another line, and a leading dash would be read as an option.
        if line.is_empty() || line.starts_with('-') || line.chars().any(char::is_control) {
            return Err(bad("a dependency is not one requirement"));
        }
        lines.push(line.to_owned());
    }
    if lines.is_empty() {
        return Ok(None);
    }
    let bytes = (lines.join("\n") + "\n").into_bytes();
    Ok(Some(Recipe::of_one_file(Install::Requirements, PathBuf::from("pyproject-dependencies.txt"), &bytes)))
}

fn from_uv_lock(wanted: &EnvironmentRequest, file: PathBuf) -> Result<Recipe, EnvironmentError> {
    let beside = file.parent().unwrap_or(Path::new("")).join("pyproject.toml");
    let bytes = read_project_file(wanted, &beside)?;
    let mut recipe = Recipe::of_one_file(Install::UvSync, file, &wanted.bytes);
    recipe.files.insert(beside.clone(), bytes.clone());
    recipe.normal.insert(beside, bytes);
    Ok(recipe)
}

enum RequirementLine {
    /// `-r` or `-c` with a file in the project.
    Include(PathBuf),
    /// A package in the project.
    Local,
    /// An option with a path in the project.
    LocalOption,
    /// Any other option.
    Option,
    /// A package from an index or a URL.
    Package,
}

/// Determines the type of a logical line. Absolute paths and URLs are not part of the project, so only their text is
/// part of the key.
fn classify(line: &str) -> RequirementLine {
    if let Some(target) = option_value(line, &["-r", "-c"], &["--requirement", "--constraint"]) {
        return if is_outside_project(target) {
            RequirementLine::Package
        } else {
            RequirementLine::Include(target.into())
        };
    }
    if let Some(target) = option_value(line, &["-e"], &["--editable"]) {
        return if is_outside_project(target) { RequirementLine::Package } else { RequirementLine::Local };
    }
    if let Some(target) = option_value(line, &["-f"], &["--find-links"]) {
        return if is_outside_project(target) { RequirementLine::Option } else { RequirementLine::LocalOption };
    }
    if line.starts_with('-') {
        return RequirementLine::Option;
    }
    // The line is `name @ address ; marker`, a path with a slash, or the name of an archive file.
    let target = line.split_once(" @ ").map_or(line, |(_, target)| target).trim();
    let target = target.split([';', ' ', '[']).next().unwrap_or_default();
    let archive = [".whl", ".zip", ".tar.gz", ".tar.bz2", ".tgz"].iter().any(|end| target.ends_with(end));
    let path = target.contains('/') || archive || target.starts_with('.') || target.starts_with("file:");
    if path && !is_outside_project(target) { RequirementLine::Local } else { RequirementLine::Package }
}

/// Whether the line refers to the `foundations` package in any of its names or parts. Nodes provide this package
/// themselves. Otherwise a project could not install its other requirements if the index has no such package, or
/// another one with the same name.
fn names_foundations(line: &str) -> bool {
    const PARTS: [&str; 8] = ["contrib", "core", "events", "internal", "orbit", "sdk", "atlas-cli", "spec"];
    let line = line.to_lowercase().replace('_', "-");
    let ends = |c: char| !(c.is_alphanumeric() || c == '-' || c == '.');
    let name = line.split(ends).next().unwrap_or_default();
    let part = name.strip_prefix("foundations-").is_some_and(|part| PARTS.contains(&part));
    name == "foundations" || part || line.contains("dessa-foundations")
}

/// Whether the target is an absolute path or a URL. `file:x` without a leading slash is relative to the project.
fn is_outside_project(target: &str) -> bool {
    if let Some(path) = target.strip_prefix("file:") {
        return path.starts_with('/');
    }
    let is_scheme = |scheme: &str| scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
    target.starts_with('/') || target.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme))
}

/// Returns the value of an option in any of its forms: `-r x`, `-rx`, `--long x`, `--long=x`.
fn option_value<'a>(line: &'a str, short: &[&str], long: &[&str]) -> Option<&'a str> {
    let long = long.iter().find_map(|name| line.strip_prefix(name).filter(|rest| rest.starts_with(['=', ' ', '\t'])));
    let short = short.iter().find_map(|name| line.strip_prefix(name).filter(|_| !line.starts_with("--")));
    let value = long.or(short)?.trim_start_matches('=').trim();
    Some(value.trim_matches(['"', '\'']))
}

/// Splits the text into lines like pip: joins continued lines, and removes comments, blank lines and surrounding
/// spaces.
pub(super) fn logical_lines(text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut joined = String::new();
    for line in text.trim_start_matches('\u{feff}').lines() {
        // A comment ends a continued line, as in pip.
        let is_comment = line.trim_start().starts_with('#');
        if let (Some(continued), false) = (line.strip_suffix('\\'), is_comment) {
            joined.push_str(continued);
            continue;
        }
        if !is_comment {
            joined.push_str(line);
        }
        lines.push(std::mem::take(&mut joined));
    }
    lines.push(joined);
    lines.iter().map(|line| without_comment(line).trim().to_owned()).filter(|line| !line.is_empty()).collect()
}

/// Removes the comment from a line. A `#` starts a comment only at the start of the line or after a space, because URLs
/// may contain it (`…#egg=name`).
fn without_comment(line: &str) -> &str {
    let start = line.match_indices('#').find(|(at, _)| line[..*at].chars().next_back().is_none_or(char::is_whitespace));
    start.map_or(line, |(at, _)| &line[..at])
}

/// Removes `.` and `..` from `path`. Returns `None` if it is absolute or outside the project.
fn inside(path: &Path) -> Option<PathBuf> {
    let mut kept = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => kept.push(name),
            Component::CurDir => {}
            Component::ParentDir => {
                if !kept.pop() {
                    return None;
                }
            }
            Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    (!kept.as_os_str().is_empty()).then_some(kept)
}

fn outside(file: &Path, line: &str) -> EnvironmentError {
    EnvironmentError::OutsideProject { file: file.display().to_string(), line: line.to_owned() }
}

fn project_root(wanted: &EnvironmentRequest) -> Result<PathBuf, EnvironmentError> {
    wanted.project_files.clone().ok_or_else(|| EnvironmentError::NoProjectFiles { file: wanted.file_name.clone() })
}

fn read_project_file(wanted: &EnvironmentRequest, path: &Path) -> Result<Vec<u8>, EnvironmentError> {
    let root = project_root(wanted)?;
    let whole = root.join(path);
    let fail = |error: std::io::Error| EnvironmentError::io(&whole, &error);
    // A link in the bundle may refer to any file on this machine.
    let real = fs::canonicalize(&whole).map_err(fail)?;
    if !real.starts_with(fs::canonicalize(&root).map_err(fail)?) {
        return Err(outside(Path::new(&wanted.file_name), &path.display().to_string()));
    }
    let mut bytes = Vec::new();
    fs::File::open(&real).and_then(|file| file.take(FILE_MAX + 1).read_to_end(&mut bytes)).map_err(fail)?;
    if bytes.len() as u64 > FILE_MAX {
        return Err(EnvironmentError::TooLarge { file: path.display().to_string() });
    }
    Ok(bytes)
}

fn text_of(path: &Path, bytes: &[u8]) -> Result<String, EnvironmentError> {
    let file = path.display().to_string();
    if bytes.len() as u64 > FILE_MAX {
        return Err(EnvironmentError::TooLarge { file });
    }
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => Ok(text.to_owned()),
        _ => Err(EnvironmentError::NotText { file }),
    }
}

/// A hash of the names, types and contents of all files, sorted by name.
fn digest_tree(root: &Path) -> Result<blake3::Hash, EnvironmentError> {
    let mut hasher = blake3::Hasher::new();
    for path in tree_files(root)? {
        let whole = root.join(&path);
        frame(&mut hasher, path.as_os_str().as_encoded_bytes());
        let fail = |error: std::io::Error| EnvironmentError::io(&whole, &error);
        if whole.is_symlink() {
            frame(&mut hasher, fs::read_link(&whole).map_err(fail)?.as_os_str().as_encoded_bytes());
        } else {
            let mut contents = blake3::Hasher::new();
            contents.update_reader(fs::File::open(&whole).map_err(fail)?).map_err(fail)?;
            frame(&mut hasher, contents.finalize().as_bytes());
        }
    }
    Ok(hasher.finalize())
}

/// Returns the relative paths of all files and links below `root`, sorted.
pub(super) fn tree_files(root: &Path) -> Result<Vec<PathBuf>, EnvironmentError> {
    let mut files = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        let whole = root.join(&dir);
        let fail = |error: std::io::Error| EnvironmentError::io(&whole, &error);
        for entry in fs::read_dir(&whole).map_err(fail)? {
            let entry = entry.map_err(fail)?;
            let kind = entry.file_type().map_err(fail)?;
            let path = dir.join(entry.file_name());
            if kind.is_dir() {
                pending.push(path);
            } else if kind.is_file() || kind.is_symlink() {
                files.push(path);
            }
            if files.len() > TREE_FILES_MAX {
                return Err(EnvironmentError::TooLarge { file: root.display().to_string() });
            }
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
#[path = "recipe_tests.rs"]
mod tests;
