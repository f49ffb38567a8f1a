//! Decides which paths of a list git ignores. The patterns come from a user's disk, or from the files of a stored bundle.

use std::collections::HashMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ignore::Match;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use proto::directory::is_in_repository;
use proto::directory::private::PrivateFiles;
use proto::model::blob::{os_path, path_text};
use serde::{Deserialize, Serialize};

/// The patterns that hold in one directory, the weakest first. Each has the length of the path of its own directory.
#[derive(Clone, Default)]
struct DirectoryRules {
    is_ignored: bool,
    patterns: Vec<(usize, Rc<Gitignore>)>,
}

impl DirectoryRules {
    fn ignores(&self, path: &str, is_directory: bool) -> bool {
        if self.is_ignored {
            return true;
        }
        for (start, patterns) in self.patterns.iter().rev() {
            match patterns.matched(os_path(&path[*start..]), is_directory) {
                Match::None => {}
                found => return found.is_ignore(),
            }
        }
        false
    }
}

/// Matches paths with the patterns that `read` returns for each directory. It gets `""`, `"a/"`, `"a/b/"` and so on.
struct PathMatcher<R> {
    read: R,
    directories: HashMap<String, DirectoryRules>,
}

impl<R: Fn(&str) -> String> PathMatcher<R> {
    fn new(read: R) -> Self {
        Self { read, directories: HashMap::new() }
    }

    fn matches(&mut self, path: &str, is_directory: bool) -> bool {
        let directory = directory_of(path);
        match self.directories.get(directory) {
            Some(rules) => rules.ignores(path, is_directory),
            None => self.rules_of(directory).ignores(path, is_directory),
        }
    }

    fn rules_of(&mut self, directory: &str) -> &DirectoryRules {
        if !self.directories.contains_key(directory) {
            let mut rules = DirectoryRules::default();
            if let Some(path) = directory.strip_suffix('/') {
                rules = self.rules_of(directory_of(path)).clone();
                rules.is_ignored = rules.ignores(path, true);
            }
            let text = if rules.is_ignored { String::new() } else { (self.read)(directory) };
            if !text.trim().is_empty() {
                rules.patterns.push((directory.len(), Rc::new(parse(&text))));
            }
            self.directories.insert(directory.to_owned(), rules);
        }
        &self.directories[directory]
    }
}

/// `a/b/` for `a/b/c`.
fn directory_of(path: &str) -> &str {
    &path[..path.rfind('/').map_or(0, |at| at + 1)]
}

/// Like git, it skips a line that is no pattern.
pub(super) fn parse(text: &str) -> Gitignore {
    let mut builder = GitignoreBuilder::new(".");
    for line in text.lines() {
        if let Err(error) = builder.add_line(None, line) {
            tracing::debug!(line, %error, "a line is no pattern");
        }
    }
    builder.build().unwrap_or_else(|_| Gitignore::empty())
}

/// The `entries` that the patterns match. Each is a path, and whether it is a directory.
pub(super) fn matching<'a>(
    entries: impl Iterator<Item = (&'a str, bool)>,
    start: &str,
    read: impl Fn(&str) -> String,
) -> PrivateFiles {
    let mut matcher = PathMatcher::new(read);
    let mut whole = start.to_owned();
    PrivateFiles::among(entries.map(|(path, is_directory)| {
        whole.replace_range(start.len().., path);
        // Git applies no patterns to its own files, and knows nothing of those that fnode adds.
        (path, matcher.matches(&whole, is_directory) && !path.starts_with(".fnode.") && !is_in_repository(path))
    }))
}

/// The `entries` of the directory `root` that git ignores, also if `root` is in no repository. It must be canonical.
pub(super) fn on_disk<'a>(
    root: &Path,
    user: &GitVariables,
    entries: impl Iterator<Item = (&'a str, bool)>,
) -> PrivateFiles {
    let nearest_with = |name: &str| root.ancestors().find(|dir| dir.join(name).exists());
    let top = nearest_with(".git").or_else(|| nearest_with("fnode.toml")).unwrap_or(root);
    let start = root.strip_prefix(top).map(path_text).unwrap_or_default();
    let start = if start.is_empty() { start } else { start + "/" };
    matching(entries, &start, |directory| {
        let dir = top.join(os_path(directory));
        let repository = repository_of(&dir);
        let mut files = Vec::new();
        if directory.is_empty() {
            files = user.exclude_files(top, repository.as_deref());
        }
        files.extend(repository.map(|repository| repository.join("info/exclude")));
        files.push(dir.join(".gitignore"));
        Vec::from_iter(files.iter().map(|file| text_of(file))).join("\n")
    })
}

/// The directory with the configuration of the repository whose top is `dir`. In a worktree, `.git` is a file that names it.
fn repository_of(dir: &Path) -> Option<PathBuf> {
    let place = dir.join(".git");
    if place.metadata().ok()?.is_dir() {
        return Some(place);
    }
    let own = dir.join(text_of(&place).strip_prefix("gitdir:")?.trim());
    Some(own.join(text_of(&own.join("commondir")).trim()))
}

/// The variables with which git finds the settings of a user.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct GitVariables {
    home: Option<PathBuf>,
    config_home: Option<PathBuf>,
    global_config: Option<PathBuf>,
}

impl GitVariables {
    pub fn read(value_of: impl Fn(&str) -> Option<OsString>) -> Self {
        let path = |name| value_of(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        Self { home: path("HOME"), config_home: path("XDG_CONFIG_HOME"), global_config: path("GIT_CONFIG_GLOBAL") }
    }

    #[must_use]
    pub fn of_this_process() -> Self {
        Self::read(|name| std::env::var_os(name))
    }

    /// `dir` must be canonical.
    pub(super) fn is_home(&self, dir: &Path) -> bool {
        self.home.as_ref().is_some_and(|home| home.canonicalize().is_ok_and(|home| home == dir))
    }

    /// The files that `core.excludesFile` names, or else the usual one. Git takes only one, so this may ignore more.
    fn exclude_files(&self, top: &Path, repository: Option<&Path>) -> Vec<PathBuf> {
        let settings = self.config_home.clone().or_else(|| Some(self.home.as_ref()?.join(".config")));
        let configs = [
            Some(PathBuf::from("/etc/gitconfig")),
            settings.as_ref().map(|settings| settings.join("git/config")),
            self.global_config.clone().or_else(|| Some(self.home.as_ref()?.join(".gitconfig"))),
            repository.map(|repository| repository.join("config")),
        ];
        let mut files = Vec::new();
        for config in configs.into_iter().flatten() {
            let text = text_of(&config);
            files.extend(self.paths_in(&text, "excludesfile", top));
            for included in self.paths_in(&text, "path", config.parent().unwrap_or(top)) {
                files.extend(self.paths_in(&text_of(&included), "excludesfile", top));
            }
        }
        if files.is_empty() {
            files.extend(settings.map(|settings| settings.join("git/ignore")));
        }
        files
    }

    /// The values of `key` in a configuration. Relative ones begin at `base`.
    fn paths_in(&self, config: &str, key: &str, base: &Path) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for (name, value) in config.lines().filter_map(|line| line.split_once('=')) {
            if name.trim().eq_ignore_ascii_case(key) {
                let value = value.trim().trim_matches('"');
                let in_home = value.strip_prefix("~/").zip(self.home.as_ref()).map(|(below, home)| home.join(below));
                paths.push(in_home.unwrap_or_else(|| base.join(value)));
            }
        }
        paths
    }
}

/// Empty if there is no such file.
fn text_of(file: &Path) -> String {
    // Reading a named pipe would block.
    let bytes = file.is_file().then(|| std::fs::read(file).ok()).flatten();
    decoded(&bytes.unwrap_or_default())
}

pub(super) fn decoded(bytes: &[u8]) -> String {
    proto::text::decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn golden_git_variables() {
        use fixtures::golden::{Sample, check};

        let variables = GitVariables::read(|name| Some(name.into()));
        let text = proto::model::codec::to_text(&variables);
        check("blobs.GitVariables", &[Sample::text("of a script that was started by hand", &variables, &text)]);
    }

    #[test]
    fn the_patterns_of_the_whole_repository_count() {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir_all(top.path().join(".git/info")).unwrap();
        fs::create_dir_all(top.path().join("src/conf")).unwrap();
        fs::write(top.path().join(".git/info/exclude"), "notes.txt\n").unwrap();
        fs::write(top.path().join(".gitignore"), "*.key\n/src/data/\n/top.txt\n").unwrap();
        fs::write(top.path().join("src/conf/.gitignore"), "!public.key\n/local.yaml\n").unwrap();
        fs::write(top.path().join(".gitconfig"), "[core]\n\texcludesFile = ~/ignored\n").unwrap();
        fs::write(top.path().join("ignored"), "*.bak\n").unwrap();
        let user = GitVariables::read(|name| (name == "HOME").then(|| top.path().into()));
        let paths = "a.bak conf/local.yaml conf/own.key conf/public.key data/1 data/b/2 local.yaml notes.txt top.txt";
        let ignored = on_disk(&top.path().join("src"), &user, paths.split(' ').map(|path| (path, false)));
        assert_eq!(Vec::from_iter(&ignored.paths), ["a.bak", "conf/local.yaml", "conf/own.key", "data", "notes.txt"]);
    }
}
