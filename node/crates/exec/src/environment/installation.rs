//! Finds out what an installed Python has, for the client and for the worker. It reads only files, because a start of
//! Python takes up to 100 ms, and a node must not execute a program of a user.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use proto::cluster::environments::minor_version;
use proto::private::shell_python::PythonKind;

use super::recipe::frame;
use super::wishes::normal_name;
use super::{conda, packages};
use crate::inventory::command::on_path;

/// Maximum number of directories with packages. `.pth` files may name each other.
const SITES_MAX: usize = 32;

#[derive(Clone, Debug)]
pub struct Installation {
    /// Links are not resolved, because the place of the link makes it the Python of a virtual environment.
    pub interpreter: PathBuf,
    pub prefix: PathBuf,
    /// It has the standard library.
    pub base: PathBuf,
    pub kind: PythonKind,
    /// With two numbers.
    pub version: String,
    /// In the order in which Python searches them.
    pub sites: Vec<Site>,
}

/// A directory with packages.
#[derive(Clone, Debug)]
pub struct Site {
    pub path: PathBuf,
    /// Sorted.
    pub names: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct Distribution {
    pub version: String,
    /// Its `.dist-info` or `.egg-info`.
    pub metadata: PathBuf,
}

impl Installation {
    /// `None` if `interpreter` is missing, or is a script that starts a Python. `home` is that of its user. Blocks.
    #[must_use]
    pub fn at(interpreter: &Path, home: Option<&Path>) -> Option<Self> {
        let real = interpreter.canonicalize().ok()?;
        let above = interpreter.parent()?.parent()?;
        let config = text(&above.join("pyvenv.cfg"));
        let is_virtual = setting(&config, "home").is_some();
        let of_name = version_in_name(&real).filter(|version| version.contains('.')).map(str::to_owned);
        let version = of_name.unwrap_or_else(|| packages::python_version(above));
        let version = minor_version(version.trim_end_matches('t')).to_owned();
        let base = setting(&config, "home").map_or(real.parent()?, Path::new).parent()?;
        if !version.starts_with("3.") || !(is_virtual || has_standard_library(base, &version)) {
            return None;
        }
        let mut directories = Vec::new();
        if is_virtual {
            directories.extend(sites_below(above, &version));
        }
        if !is_virtual || setting(&config, "include-system-site-packages") == Some("true") {
            directories.extend(home.into_iter().flat_map(|home| sites_below(&home.join(".local"), &version)));
            directories.extend(sites_of_base(base, &version));
        }
        let (kind, prefix) = match is_virtual {
            true => (PythonKind::Virtual, above),
            false if conda::is_conda(base) => (PythonKind::Conda, base),
            false => (PythonKind::System, base),
        };
        let sites = read_sites(directories);
        Some(Self {
            interpreter: interpreter.to_owned(),
            prefix: prefix.to_owned(),
            base: base.to_owned(),
            kind,
            version,
            sites,
        })
    }

    /// The packages by name. One in an earlier directory hides those in later ones.
    #[must_use]
    pub fn distributions(&self) -> BTreeMap<String, Distribution> {
        let mut found = BTreeMap::new();
        for site in &self.sites {
            for entry in site.names.iter().filter(|entry| is_metadata(entry)) {
                let metadata = site.path.join(entry);
                if let Some((name, version)) = packages::package(entry).or_else(|| named_in_metadata(&metadata)) {
                    found.entry(normal_name(&name)).or_insert(Distribution { version, metadata });
                }
            }
        }
        found
    }

    /// `name==version` of all packages, also those of conda.
    #[must_use]
    pub fn packages(&self) -> Vec<String> {
        let mut found: BTreeMap<String, String> = conda::packages(&self.prefix).collect();
        found.extend(self.distributions().into_iter().map(|(name, it)| (name, it.version)));
        found.into_iter().map(|(name, version)| format!("{name}=={version}")).collect()
    }

    /// It changes with each installation and removal. It has times in nanoseconds, so an equal one shows the same disk, or
    /// a true copy. Blocks.
    #[must_use]
    pub fn stamp(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        frame(&mut hasher, self.version.as_bytes());
        add_time(&mut hasher, &self.prefix.join("pyvenv.cfg"));
        add_time(&mut hasher, &self.prefix.join("conda-meta/history"));
        for site in &self.sites {
            for name in site.names.iter().filter(|name| *name != "__pycache__") {
                frame(&mut hasher, name.as_bytes());
                // The time of a package's directory changes when Python first compiles its modules.
                if name.ends_with(".dist-info") {
                    add_time(&mut hasher, &site.path.join(name).join("RECORD"));
                } else if name.contains('.') {
                    add_time(&mut hasher, &site.path.join(name));
                }
            }
        }
        hasher.finalize().to_hex()[..32].to_owned()
    }
}

impl Distribution {
    /// A file of its metadata. Empty if there is none. Blocks.
    #[must_use]
    pub fn file(&self, name: &str) -> String {
        text(&self.metadata.join(name))
    }

    #[must_use]
    pub fn site(&self) -> &Path {
        self.metadata.parent().unwrap_or(&self.metadata)
    }

    /// The names with which it is imported, if its metadata has them. Blocks.
    #[must_use]
    pub fn modules(&self) -> Vec<String> {
        let listed = self.file("top_level.txt") + "\n" + &self.file("RECORD");
        let mut names = Vec::from_iter(listed.lines().filter_map(|line| line.split(['/', '.', ',']).next()));
        names.retain(|name| is_module_name(name) && *name != "__pycache__");
        names.sort_unstable();
        names.dedup();
        names.into_iter().map(str::to_owned).collect()
    }
}

#[must_use]
pub fn is_module_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|letter| letter.is_alphanumeric() || letter == '_')
}

#[must_use]
pub fn is_metadata(name: &str) -> bool {
    name.ends_with(".dist-info") || name.ends_with(".egg-info")
}

/// What follows `python` in the name of an interpreter: nothing, `3` or `3.11`.
#[must_use]
pub fn version_in_name(program: &Path) -> Option<&str> {
    let rest = program.file_name()?.to_str()?.strip_prefix("python")?;
    rest.chars().all(|it| it.is_ascii_digit() || it == '.' || it == 't').then_some(rest)
}

/// What a shell in the directory `start` runs for a name such as `python3`. A shim of pyenv is replaced by the program
/// that it would choose. `chosen` is the value of `PYENV_VERSION`. Blocks.
#[must_use]
pub fn find_interpreter(name: &str, path: &OsStr, start: &Path, chosen: Option<&str>) -> Option<PathBuf> {
    for directory in std::env::split_paths(path) {
        let Some(found) = on_path(start.join(directory).as_os_str(), name) else { continue };
        let root = found.parent().filter(|dir| dir.ends_with("shims")).and_then(Path::parent);
        let Some(root) = root.filter(|root| root.join("versions").is_dir()) else { return Some(found) };
        let mut files = start.ancestors().map(|dir| dir.join(".python-version")).chain([root.join("version")]);
        let names = chosen.map(str::to_owned).or_else(|| files.find_map(|file| fs::read_to_string(file).ok()));
        let names = names.unwrap_or_default();
        let mut versions = names.split([':', '\n']).filter_map(|version| version_of_pyenv(root, version.trim()));
        // Otherwise pyenv takes the next one on the path, too.
        if let Some(found) = versions.find_map(|version| on_path(version.join("bin").as_os_str(), name)) {
            return Some(found);
        }
    }
    None
}

/// `3.11` means the newest `3.11.x`.
fn version_of_pyenv(root: &Path, version: &str) -> Option<PathBuf> {
    let versions = root.join("versions");
    if version.is_empty() || versions.join(version).is_dir() {
        return Some(versions.join(version)).filter(|_| !version.is_empty());
    }
    let names = names_in(&versions)?;
    let patches = names.iter().filter_map(|name| name.strip_prefix(version)?.strip_prefix('.')?.parse::<u32>().ok());
    Some(versions.join(format!("{version}.{}", patches.max()?)))
}

/// The directories with further packages that a line of a `.pth` file in `site` adds.
#[must_use]
pub fn site_in_line(site: &Path, line: &str) -> Option<PathBuf> {
    let path = match line.split_once("addsitedir(") {
        Some((_, argument)) => argument.split(['"', '\'']).nth(1)?,
        None if line.is_empty() || line.starts_with("import") || line.starts_with('#') => return None,
        None => line,
    };
    let path = site.join(path);
    let has_packages = names_in(&path)?.iter().any(|name| name.ends_with(".dist-info"));
    (has_packages || path.to_string_lossy().ends_with("-packages")).then_some(path)
}

fn read_sites(mut directories: Vec<PathBuf>) -> Vec<Site> {
    let mut sites = Vec::new();
    let mut seen = Vec::new();
    let mut next = 0;
    while let Some(path) = directories.get(next).filter(|_| sites.len() < SITES_MAX).cloned() {
        next += 1;
        // `lib64` is often a link to `lib`.
        let Some(real) = path.canonicalize().ok().filter(|real| !seen.contains(real)) else { continue };
        let Some(names) = names_in(&path) else { continue };
        for name in names.iter().filter(|name| name.ends_with(".pth")) {
            directories.extend(text(&path.join(name)).lines().filter_map(|line| site_in_line(&path, line.trim())));
        }
        seen.push(real);
        sites.push(Site { path, names });
    }
    sites
}

fn libraries(prefix: &Path, version: &str) -> [PathBuf; 3] {
    [format!("lib/python{version}"), format!("lib64/python{version}"), format!("lib/python{version}t")]
        .map(|library| prefix.join(library))
}

fn has_standard_library(prefix: &Path, version: &str) -> bool {
    libraries(prefix, version).iter().any(|library| library.join("os.py").exists())
}

fn sites_below(prefix: &Path, version: &str) -> [PathBuf; 3] {
    libraries(prefix, version).map(|library| library.join("site-packages"))
}

/// Debian and Fedora have further directories for the Python in `/usr`.
fn sites_of_base(prefix: &Path, version: &str) -> Vec<PathBuf> {
    let mut sites = Vec::new();
    if prefix == Path::new("/usr") {
        sites.push(format!("/usr/local/lib/python{version}/dist-packages").into());
        sites.push("/usr/lib/python3/dist-packages".into());
        if !has_standard_library(Path::new("/usr/local"), version) {
            sites.extend(sites_below(Path::new("/usr/local"), version));
        }
    }
    sites.extend(sites_below(prefix, version));
    sites
}

fn names_in(directory: &Path) -> Option<Vec<String>> {
    let entries = fs::read_dir(directory).ok()?.flatten();
    let mut names = Vec::from_iter(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()));
    names.sort_unstable();
    Some(names)
}

/// Debian leaves the version out of the names of some directories.
fn named_in_metadata(metadata: &Path) -> Option<(String, String)> {
    let info = text(&metadata.join("PKG-INFO"));
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)).map(|it| it.trim().to_owned());
    field("Name:").zip(field("Version:"))
}

fn setting<'a>(config: &'a str, key: &str) -> Option<&'a str> {
    let mut pairs = config.lines().filter_map(|line| line.split_once('='));
    pairs.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim())
}

fn add_time(hasher: &mut blake3::Hasher, path: &Path) {
    let found = fs::metadata(path).map_or([0; 3], |it| [it.mtime(), it.mtime_nsec(), it.size().cast_signed()]);
    frame(hasher, found.map(i64::to_le_bytes).as_flattened());
}

/// Empty unless `path` leads to a regular file.
fn text(path: &Path) -> String {
    if !path.is_file() {
        return String::new();
    }
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn printed(python: &Path, code: &str) -> String {
        let output = Command::new(python).args(["-Is", "-c", code]).output().unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    #[test]
    fn the_files_show_what_python_says_about_itself() {
        let dir = tempfile::tempdir().unwrap();
        let path = std::env::var_os("PATH").unwrap();
        let chosen = std::env::var("PYENV_VERSION").ok();
        let base = find_interpreter("python3", &path, Path::new("/"), chosen.as_deref()).unwrap();
        let mut interpreters = vec![base.clone()];
        for option in ["--symlinks", "--copies", "--system-site-packages"] {
            let root = dir.path().join(option.trim_start_matches('-'));
            let made = Command::new(&base).args(["-m", "venv", "--without-pip", option]).arg(&root).status();
            assert!(made.unwrap().success());
            interpreters.push(root.join("bin/python"));
        }
        let code = "import sys, importlib.metadata as it
print('%d.%d' % sys.version_info[:2], len({one.metadata['Name'].lower() for one in it.distributions()}))";
        for interpreter in interpreters {
            let found = Installation::at(&interpreter, None).unwrap();
            let seen = format!("{} {}", found.version, found.distributions().len());
            assert_eq!(seen, printed(&interpreter, code), "{}", interpreter.display());
        }
    }

    #[test]
    fn an_installation_changes_the_stamp_and_an_import_does_not() {
        let dir = tempfile::tempdir().unwrap();
        assert!(
            Command::new("python3").args(["-m", "venv", "--without-pip"]).arg(dir.path()).status().unwrap().success()
        );
        let python = dir.path().join("bin/python");
        let look = || Installation::at(&python, None).unwrap();
        let site = look().sites[0].path.clone();
        let empty = look().stamp();
        fs::create_dir(site.join("lab")).unwrap();
        fs::write(site.join("lab/__init__.py"), "").unwrap();
        fs::write(site.join("single.py"), "").unwrap();
        let installed = look().stamp();
        assert_eq!(printed(&python, "import lab, single; print(1)"), "1");
        assert!(installed != empty && look().stamp() == installed);
    }
}
