//! The input of a build. Reads a requirements file, a lock file or a `pyproject.toml`, together with the files that it
//! refers to. The result is hashed for the key of the environment, and passed to the build. Does not install anything.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::{Component, Path, PathBuf};

use proto::model::blob::path_text;
use proto::reuse::observation::{Aspect, Observation};

use super::frozen::{self, FROZEN_FILE};
use super::project::{self, Method, Project, PythonWish, ReadFile, at, is_conda_file, is_project_file};
use super::requirements::{
    RequirementLine, classify, entries_of_list, is_frozen_in_conda, is_only_for_pip, is_own_package, logical_lines,
    names_foundations, option_value, variables_in, without_ignored_options,
};
use super::tree::Tree;
use super::versions::{DESCRIPTION_FILE, Description, allows_python, pinned_python};
use super::wishes::{BuildWishes, normal_name};
use super::{EnvironmentError, EnvironmentRequest, RecipeKind};

/// Maximum size of a requirements file in bytes. The lock file of a large project has about 5 MB.
const FILE_MAX: u64 = 16 << 20;
/// Maximum number of requirements files that include each other.
const INCLUDED_MAX: usize = 64;
/// The requirements file that stands for a project without one.
const DEPENDENCIES_FILE: &str = "pyproject-dependencies.txt";

/// The installation method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Install {
    /// `pip install -r FILE`, with pip or uv.
    #[default]
    Requirements,
    /// `uv pip install -r pylock.toml`. pip does not support this format yet.
    PyLock,
    /// `uv sync --frozen` without the project itself, in an image and for jobs that 0.2.0 has stored.
    UvSync,
    /// `uv sync`.
    UvProject,
    /// `poetry install`.
    Poetry,
    /// `conda env create`.
    Conda,
}

/// The input of one build.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Recipe {
    pub(super) install: Install,
    /// The path in the project of the file that the tool reads.
    pub(super) file: PathBuf,
    /// The files that the build needs, by their path in the project.
    pub(super) files: BTreeMap<PathBuf, Vec<u8>>,
    /// The same files without comments and blank lines. They are part of the key.
    normal: BTreeMap<PathBuf, Vec<u8>>,
    /// The directory of the project, if packages in it may be installed.
    pub(super) tree: Option<Tree>,
    /// The same as in [`EnvironmentRequest`].
    pub(super) is_project: bool,
    /// Whether the files name every package, so that the installer must add none.
    pub(super) is_frozen: bool,
    /// The directory of the project from which the paths in the requirements count.
    pub(super) base: PathBuf,
    /// Whether pip would ignore a part of the files.
    pub(super) needs_uv: bool,
    /// The first line that uv would refuse or ignore.
    pub(super) only_for_pip: Option<String>,
    pub(super) python: PythonWish,
    /// The indexes that replace those of the node. The first is the main one.
    pub(super) indexes: Vec<String>,
    /// The version of the project according to its tags.
    pub(super) version: Option<String>,
    pub(super) wishes: BuildWishes,
    /// The user whose secrets the installer gets. What they open is not for the jobs of other users.
    pub(super) private_to: Option<String>,
}

impl Recipe {
    /// Reads the requirements of `wanted`. Returns `None` if there is nothing to install. Blocks.
    pub(super) fn read(wanted: &EnvironmentRequest) -> Result<Option<Self>, EnvironmentError> {
        for extra in &wanted.wishes.extras {
            project::check_extra(Some(Path::new(&wanted.file_name)), extra, &|path| {
                read_project_file(wanted, path).ok()
            })
            .map_err(|(cause, remedy)| EnvironmentError::Extra { cause, remedy })?;
        }
        let Some(mut recipe) = Self::of_files(wanted)? else { return Ok(None) };
        if recipe.python.pinned.is_empty() {
            recipe.python.pinned = wanted.pinned_python();
        }
        // The other tools take no constraints. They have lock files instead.
        let pins = if recipe.install == Install::Requirements { wanted.wishes.pins.clone() } else { Vec::new() };
        // The recipe has the list and the directory in its own fields.
        let BuildWishes { extras, variables, .. } = wanted.wishes.clone();
        Ok(Some(Self { wishes: BuildWishes { extras, variables, pins, ..BuildWishes::default() }, ..recipe }))
    }

    fn of_files(wanted: &EnvironmentRequest) -> Result<Option<Self>, EnvironmentError> {
        let file = inside(Path::new(&wanted.file_name)).ok_or_else(|| EnvironmentError::OutsideProject {
            file: wanted.file_name.clone(),
            line: wanted.file_name.clone(),
        })?;
        let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        match wanted.kind {
            _ if wanted.file_name == FROZEN_FILE => from_frozen(wanted, file),
            _ if wanted.is_project && is_project_file(&file) => from_project(wanted, &file),
            _ if wanted.is_project && is_conda_file(&file) => from_requirements(wanted, Install::Conda, file),
            RecipeKind::PyProject => {
                let settings = project::parse(&file, &text_of(&file, &wanted.bytes)?)?;
                from_dependencies(wanted, &settings)
            }
            RecipeKind::Lock if name == "uv.lock" => from_uv_lock(wanted, file).map(Some),
            RecipeKind::Lock if name.starts_with("pylock.") => {
                let mut recipe = Self::of_one_file(Install::PyLock, file, &wanted.bytes);
                if wanted.is_project {
                    let copied = copied_packages(wanted, &recipe.file)?;
                    recipe.add_project(wanted, copied)?;
                }
                Ok(Some(recipe))
            }
            RecipeKind::Lock if ["poetry.lock", "Pipfile.lock", "pdm.lock"].contains(&name) => {
                Err(EnvironmentError::Unsupported { file: wanted.file_name.clone() })
            }
            RecipeKind::Lock | RecipeKind::Requirements => from_requirements(wanted, Install::Requirements, file),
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
        if self.tree.is_some() && self.base != Path::new("") {
            frame(hasher, self.base.as_os_str().as_encoded_bytes());
        }
        if self.has_extra_index() {
            frame(hasher, b"all indexes");
        }
        if self.only_for_pip.is_some() {
            frame(hasher, b"with pip");
        }
        if let Some(wishes) = self.wishes.text() {
            frame(hasher, wishes.as_bytes());
        }
        if let Some(user) = &self.private_to {
            frame(hasher, format!("with secrets of {user}").as_bytes());
        }
    }

    /// The variables that the requirements name.
    pub(super) fn variables(&self) -> impl Iterator<Item = &str> {
        self.normal.values().flat_map(|bytes| variables_in(std::str::from_utf8(bytes).unwrap_or_default()))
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

    /// Whether the requirements add indexes, among which pip takes the best version.
    pub(super) fn has_extra_index(&self) -> bool {
        self.is_project && self.index_options().iter().any(|option| option.starts_with("--extra"))
    }

    fn new(install: Install, file: PathBuf) -> Self {
        Self { install, file, ..Self::default() }
    }

    fn of_one_file(install: Install, file: PathBuf, bytes: &[u8]) -> Self {
        let mut recipe = Self::new(install, file.clone());
        recipe.add_file(file, bytes);
        recipe
    }

    fn add_file(&mut self, path: PathBuf, bytes: &[u8]) {
        self.files.insert(path.clone(), bytes.to_vec());
        self.normal.insert(path, bytes.to_vec());
    }

    /// Gives the build the directory of the project. `copied` has the local packages that are not editable.
    fn add_project(&mut self, wanted: &EnvironmentRequest, mut copied: Vec<PathBuf>) -> Result<(), EnvironmentError> {
        let root = project_root(wanted)?;
        self.is_project = true;
        let mut tree = Tree::read(&root, &copied)?;
        let known = copied.len();
        for file in tree.files.iter().filter(|file| file.ends_with("pyproject.toml")) {
            // It may be an example or a template, which no installer reads.
            copied.extend(copied_packages(wanted, file).unwrap_or_default());
        }
        if copied.len() > known {
            tree = Tree::read(&root, &copied)?;
        }
        self.tree = Some(tree);
        let described = read_text(wanted, Path::new(DESCRIPTION_FILE)).unwrap_or_default();
        if let Some(description) = Description::parse(&described) {
            self.normal.insert(DESCRIPTION_FILE.into(), description.key().into_bytes());
            self.files.extend(description.archival_files().map(|(name, text)| (name.into(), text.into_bytes())));
            self.version = Some(description.version());
        }
        Ok(())
    }
}

impl EnvironmentRequest {
    /// The version in `.python-version`, beside the requirements or at the top. Empty if something else decides, or
    /// the project does not allow it. Blocks.
    #[must_use]
    pub fn pinned_python(&self) -> String {
        let file = Path::new(&self.file_name);
        if !self.python.is_empty() || self.is_layered || is_conda_file(file) {
            return String::new();
        }
        let read = |path: &Path| read_project_file(self, path).ok();
        let text = pin_files(file).iter().find_map(|path| project::text_in(&read, path));
        let is_allowed = |pinned: &String| {
            let allowed = Project::read(file, &read).map(|project| project.python.allowed).unwrap_or_default();
            [0, 99].iter().any(|patch| allows_python(&allowed, &format!("{pinned}.{patch}")))
        };
        text.map(|text| pinned_python(&text)).filter(is_allowed).unwrap_or_default()
    }

    /// Whether `versions` are one way to install a requirements file: they have some of its packages, and contradict
    /// none of its lines. Blocks.
    #[must_use]
    pub fn allows(&self, versions: &BTreeMap<String, String>) -> bool {
        let Ok(Some(recipe)) = Recipe::read(self) else { return false };
        let lines = recipe.normal.values().flat_map(|bytes| std::str::from_utf8(bytes).unwrap_or_default().lines());
        let read = |path: &Path| read_project_file(self, path).ok();
        let file = Path::new(&self.file_name);
        let project = Project::read(file, &read).ok().filter(|_| is_project_file(file));
        let lines = lines.chain(project.iter().flat_map(Project::dependencies));
        let met = Vec::from_iter(lines.filter_map(name_and_constraint).filter_map(|(name, constraint)| {
            let version = versions.get(&normal_name(name))?;
            Some(allows_version(constraint, version))
        }));
        recipe.install == Install::Requirements && !recipe.is_frozen && !met.is_empty() && !met.contains(&false)
    }

    /// Whether that file names a free-threaded Python, as `3.14t` does.
    #[must_use]
    pub fn pins_free_threads(&self) -> bool {
        let read = |path: &Path| read_project_file(self, path).ok();
        let text = pin_files(Path::new(&self.file_name)).iter().find_map(|path| project::text_in(&read, path));
        let is_free = |word: &str| word.contains("freethreaded") || (word.starts_with("3.") && word.ends_with('t'));
        self.python.is_empty() && text.is_some_and(|text| text.split_whitespace().any(is_free))
    }

    /// The files of the project on which its environment depends. A trace does not see them, because the build is
    /// no part of the job. Blocks.
    ///
    /// # Errors
    /// The requirements cannot be read.
    pub fn inputs(&self) -> Result<Vec<Observation>, EnvironmentError> {
        let file = Path::new(&self.file_name);
        let recipe = Recipe::read(self)?;
        // Without packages there is no recipe that names the included files.
        let has_options = String::from_utf8_lossy(&self.bytes).lines().any(|line| line.trim_start().starts_with('-'));
        if recipe.is_none() && has_options {
            return Ok(vec![Observation::new(Aspect::Below("*".to_owned()), "")]);
        }
        let recipe = recipe.unwrap_or_default();
        // The settings beside a project's file choose its tool and its Python.
        let settings = project::PROJECT_FILES.into_iter().map(|it| file.with_file_name(it));
        let paths = recipe.files.into_keys().chain(settings.filter(|_| self.is_project)).chain(pin_files(file));
        let read = paths.chain([file.to_owned()]).map(|path| Observation::new(Aspect::Content, path_text(&path)));
        Ok(read.chain(recipe.tree.into_iter().flat_map(|tree| tree.inputs)).collect())
    }
}

/// The name and the constraint in a line such as `torch[cuda]>=2 --hash=…`. `None` if it has a condition or an address.
fn name_and_constraint(line: &str) -> Option<(&str, &str)> {
    let line = line.split(" --").next().filter(|line| !line.contains([';', '@', '/']))?;
    let (name, rest) = line.split_at(line.find(['[', '<', '>', '=', '!', '~', ' ', '(']).unwrap_or(line.len()));
    Some((name, rest.rsplit(']').next()?.trim_matches([' ', '(', ')'])))
}

/// [`allows_python`] compares only numbers, but `==2.5.1+cpu` and `==1.0.post1` mean exactly that.
fn allows_version(constraint: &str, version: &str) -> bool {
    match constraint.strip_prefix("==").map(str::trim) {
        Some(exact) if exact.contains(|letter: char| letter.is_ascii_alphabetic()) => exact == version,
        _ => allows_python(constraint, version),
    }
}

fn pin_files(requirements: &Path) -> Vec<PathBuf> {
    let mut paths = vec![requirements.with_file_name(".python-version"), PathBuf::from(".python-version")];
    paths.dedup();
    paths
}

/// Adds a field with its length, so that different lists of fields never result in the same bytes.
pub(super) fn frame(hasher: &mut blake3::Hasher, bytes: &[u8]) {
    hasher.update(&(bytes.len() as u64).to_le_bytes()).update(bytes);
}

/// Reads the list of an active environment. It gives an environment even if it has no packages.
fn from_frozen(wanted: &EnvironmentRequest, file: PathBuf) -> Result<Option<Recipe>, EnvironmentError> {
    let list = text_of(&file, &wanted.bytes)?;
    if let Some(what) = frozen::obstacles(&list) {
        return Err(EnvironmentError::NotOnIndex { what });
    }
    let (install, file) = if frozen::is_conda_list(&list) {
        (Install::Conda, frozen::CONDA_FILE.into())
    } else {
        (Install::Requirements, file)
    };
    let wanted = EnvironmentRequest { is_project: true, ..wanted.clone() };
    let recipe = from_requirements(&wanted, install, file.clone())?;
    Ok(Some(Recipe { is_frozen: true, ..recipe.unwrap_or_else(|| Recipe::of_one_file(install, file, b"")) }))
}

/// Reads a requirements file, or an environment file of conda, whose entries for pip have the same form.
fn from_requirements(
    wanted: &EnvironmentRequest,
    install: Install,
    file: PathBuf,
) -> Result<Option<Recipe>, EnvironmentError> {
    let mut recipe = Recipe { is_project: wanted.is_project, ..Recipe::new(install, file.clone()) };
    // conda starts pip in the directory of its file.
    let mut starts = Path::new(&wanted.wishes.directory).ancestors();
    let base = if install == Install::Conda { file.parent() } else { starts.find(|start| file.starts_with(start)) };
    let base = base.unwrap_or(Path::new("")).to_owned();
    let (mut has_local, mut copied, mut installs) = (false, Vec::new(), false);
    let mut pending = vec![(file, wanted.bytes.clone())];
    while let Some((path, bytes)) = pending.pop() {
        if recipe.files.len() >= INCLUDED_MAX {
            return Err(EnvironmentError::TooLarge { file: wanted.file_name.clone() });
        }
        let dir = path.parent().unwrap_or(Path::new(""));
        for line in &add_requirements(&mut recipe, wanted, &path, &bytes)? {
            if install == Install::Requirements && is_only_for_pip(line) {
                recipe.only_for_pip.get_or_insert_with(|| line.clone());
            }
            match classify(line) {
                RequirementLine::Include(target) => {
                    let target = inside(&dir.join(&target)).ok_or_else(|| outside(&path, line))?;
                    if !recipe.files.contains_key(&target) && pending.iter().all(|(waiting, _)| *waiting != target) {
                        let bytes = read_project_file(wanted, &target)?;
                        pending.push((target, bytes));
                    }
                }
                RequirementLine::Local { target, is_editable } => {
                    let target = normalized(&base.join(target)).ok_or_else(|| outside(&path, line))?;
                    let read = |path: &Path| read_project_file(wanted, path).ok();
                    if let Ok(local) = Project::read(&target.join("pyproject.toml"), &read) {
                        recipe.needs_uv |= wanted.is_project && at(&local.settings, "tool.uv.sources").is_some();
                        if wanted.is_project && target == base {
                            recipe.python = local.python;
                        }
                    }
                    copied.extend((!is_editable).then_some(target));
                    (installs, has_local) = (true, true);
                }
                RequirementLine::LocalOption(target) => {
                    copied.extend([&base, dir].iter().filter_map(|dir| normalized(&dir.join(&target))));
                    has_local = true;
                }
                RequirementLine::Package if is_frozen_in_conda(line) && install != Install::Conda => {
                    return Err(EnvironmentError::FrozenInConda {
                        file: path.display().to_string(),
                        line: line.clone(),
                    });
                }
                RequirementLine::Package => installs = true,
                RequirementLine::Option => {
                    if let Some(url) = option_value(line, &["-i"], &["--index-url"]) {
                        recipe.indexes = vec![url.to_owned()];
                    }
                }
            }
        }
    }
    if !installs {
        return Ok(None);
    }
    if has_local && install == Install::Requirements {
        recipe.base = base;
    }
    if has_local && wanted.is_project {
        recipe.add_project(wanted, copied)?;
    } else if has_local {
        recipe.tree = Some(Tree::read(&project_root(wanted)?, &[PathBuf::new()])?);
    }
    Ok(Some(recipe))
}

/// Adds one file to the recipe, in a form that pip and uv read alike. Returns its requirements.
fn add_requirements(
    recipe: &mut Recipe,
    wanted: &EnvironmentRequest,
    path: &Path,
    bytes: &[u8],
) -> Result<Vec<String>, EnvironmentError> {
    let text = text_of(path, bytes)?;
    let written = logical_lines(&text);
    if recipe.install == Install::Conda && *path == recipe.file {
        recipe.normal.insert(path.to_owned(), written.join("\n").into_bytes());
        recipe.files.insert(path.to_owned(), text.into_bytes());
        return Ok(written.iter().flat_map(|line| entries_of_list(line)).collect());
    }
    let kept = written.iter().filter(|line| !names_foundations(line));
    let lines: Vec<String> = kept
        .map(|line| without_ignored_options(line))
        .map(|line| if wanted.is_project && is_own_package(&line) { format!("-e {line}") } else { line })
        .collect();
    let normal = lines.join("\n").into_bytes();
    recipe.files.insert(path.to_owned(), if lines == written { text.into_bytes() } else { normal.clone() });
    recipe.normal.insert(path.to_owned(), normal);
    Ok(lines)
}

/// See [`project::needs_project`].
pub(super) fn requirements_need_project(file: &Path, read: ReadFile) -> bool {
    let mut files = vec![file.to_owned()];
    for at in 0..INCLUDED_MAX {
        let Some(file) = files.get(at).cloned() else { break };
        let Ok(text) = String::from_utf8(read(&file).unwrap_or_default()) else { return true };
        for line in logical_lines(&text) {
            match classify(&line) {
                RequirementLine::Include(target) => {
                    let target = inside(&file.with_file_name("").join(target));
                    files.extend(target.filter(|target| !files.contains(target)));
                }
                RequirementLine::Local { .. } | RequirementLine::LocalOption(_) => return true,
                _ if line.starts_with("--extra-index-url") || without_ignored_options(&line) != line => return true,
                RequirementLine::Option | RequirementLine::Package => {}
            }
        }
    }
    false
}

/// Hands a project to its own tool.
fn from_project(wanted: &EnvironmentRequest, file: &Path) -> Result<Option<Recipe>, EnvironmentError> {
    let project = Project::read(file, &|path| read_project_file(wanted, path).ok())?;
    let extras = Vec::from_iter(wanted.wishes.extras.iter().map(|extra| normal_name(extra)));
    // pip installs extras only with their package.
    let needs_uv = !extras.is_empty() && matches!(project.method, Method::Nothing | Method::List);
    let method = if needs_uv { Method::Uv } else { project.method };
    let (install, lock) = match method {
        Method::Nothing => return Ok(None),
        Method::List => {
            let recipe = from_dependencies(wanted, &project.settings)?;
            return Ok(recipe.map(|recipe| Recipe { python: project.python, ..recipe }));
        }
        Method::Editable => {
            let extras = if extras.is_empty() { String::new() } else { format!("[{}]", extras.join(",")) };
            let bytes = format!("-e ./{}{extras}\n", file.with_file_name("").display()).into_bytes();
            let wanted = EnvironmentRequest { bytes, ..wanted.clone() };
            let recipe = from_requirements(&wanted, Install::Requirements, DEPENDENCIES_FILE.into())?;
            return Ok(recipe.map(|recipe| Recipe { python: project.python, ..recipe }));
        }
        Method::Uv => (Install::UvProject, file.with_file_name("uv.lock")),
        Method::Poetry => (Install::Poetry, file.with_file_name("poetry.lock")),
    };
    let settings = file.with_file_name("pyproject.toml");
    let mut recipe = Recipe { python: project.python, ..Recipe::new(install, settings.clone()) };
    let mut copied = copied_packages(wanted, &settings)?;
    let locked = read_text(wanted, &lock).ok();
    if let Some(text) = &locked {
        recipe.add_file(lock.clone(), text.as_bytes());
        copied.extend(copied_packages(wanted, &lock)?);
    }
    if install == Install::UvProject {
        let own = read_text(wanted, &file.with_file_name("uv.toml")).unwrap_or_default();
        let tables = [project::parse(file, &own).ok(), at(&project.settings, "tool.uv").cloned()];
        recipe.indexes.extend(tables.iter().flatten().find_map(project::default_index).map(str::to_owned));
        let named = format!("{own}{:?}", at(&project.settings, "tool.uv"));
        recipe.indexes.extend(project::unnamed_indexes(&project::parse(&lock, &locked.unwrap_or_default())?, &named));
    }
    recipe.add_project(wanted, copied)?;
    Ok(Some(recipe))
}

/// The local packages in a TOML file of which the environment gets a copy.
fn copied_packages(wanted: &EnvironmentRequest, file: &Path) -> Result<Vec<PathBuf>, EnvironmentError> {
    let mut copied = Vec::new();
    for (path, is_editable) in project::local_packages(&project::parse(file, &read_text(wanted, file)?)?) {
        match normalized(&file.with_file_name("").join(&path)) {
            Some(path) if !is_editable => copied.push(path),
            None if path.is_relative() => return Err(outside(file, &path.display().to_string())),
            _ => {}
        }
    }
    Ok(copied)
}

/// Uses only the dependencies of a `pyproject.toml`.
fn from_dependencies(wanted: &EnvironmentRequest, settings: &toml::Value) -> Result<Option<Recipe>, EnvironmentError> {
    let bad = |reason: &str| EnvironmentError::PyProject { file: wanted.file_name.clone(), reason: reason.to_owned() };
    let list = |path: &str| at(settings, path).and_then(toml::Value::as_array).map_or(&[][..], Vec::as_slice);
    let is_dynamic = list("project.dynamic").iter().any(|name| name.as_str() == Some("dependencies"));
    if is_dynamic || (at(settings, "project").is_none() && at(settings, "tool.poetry").is_some()) {
        return Err(EnvironmentError::Unsupported { file: wanted.file_name.clone() });
    }
    if at(settings, "project.dependencies").is_some_and(|value| !value.is_array()) {
        return Err(bad("the dependencies are not a list"));
    }
    let mut lines = Vec::new();
    for dependency in list("project.dependencies") {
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
    Ok(Some(Recipe::of_one_file(Install::Requirements, DEPENDENCIES_FILE.into(), &bytes)))
}

fn from_uv_lock(wanted: &EnvironmentRequest, file: PathBuf) -> Result<Recipe, EnvironmentError> {
    let beside = file.parent().unwrap_or(Path::new("")).join("pyproject.toml");
    let bytes = read_project_file(wanted, &beside)?;
    let mut recipe = Recipe::of_one_file(Install::UvSync, file, &wanted.bytes);
    recipe.add_file(beside, &bytes);
    Ok(recipe)
}

/// Like [`normalized`], for the path of a file.
fn inside(path: &Path) -> Option<PathBuf> {
    normalized(path).filter(|path| !path.as_os_str().is_empty())
}

/// Removes `.` and `..` from `path`. Returns `None` if it is absolute or outside the project.
fn normalized(path: &Path) -> Option<PathBuf> {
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
    Some(kept)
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
    proto::text::decode(bytes).ok().filter(|text| !text.contains('\0')).ok_or(EnvironmentError::NotText { file })
}

fn read_text(wanted: &EnvironmentRequest, path: &Path) -> Result<String, EnvironmentError> {
    text_of(path, &read_project_file(wanted, path)?)
}

#[cfg(test)]
#[path = "recipe_tests.rs"]
mod tests;
