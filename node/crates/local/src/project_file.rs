//! `fnode.toml`, in which a project gives its name, and sets defaults for everybody who submits it.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use api::options::{Options, entrances};
use serde::Deserialize;

pub const NAME: &str = "fnode.toml";
const EXAMPLES: &str = "write cache = true, cache = false or project = \"NAME\", and lists as withhold = [\"NAME\"]";

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ProjectFile {
    pub project: Option<String>,
    pub cache: bool,
    /// The usual options of its jobs, such as `--gpus=1`.
    pub options: Vec<String>,
    /// Names and patterns of the variables whose values the readers of a job may see.
    pub variables: Vec<String>,
    /// Names and patterns of the variables that no job gets.
    pub withhold: Vec<String>,
    /// Patterns of private files that the readers of a job may fetch.
    pub shared: Vec<String>,
    /// Names and patterns of the modules and environments in batch scripts that the job's own environment replaces.
    pub provided: Vec<String>,
    /// Names and patterns of the metrics whose high values are better, and of those whose low values are.
    pub maximize: Vec<String>,
    pub minimize: Vec<String>,
}

/// Reads the file in `dir`, or else the nearest one above it. The search ends at the top of the repository, and outside
/// of git before a directory of another account.
///
/// # Errors
/// The cause and the remedy.
pub fn read(dir: &Path) -> Result<ProjectFile, String> {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let owner = |dir: &Path| dir.metadata().map(|meta| meta.uid()).ok();
    let count = match dir.ancestors().position(|above| above.join(".git").exists()) {
        Some(depth) => depth + 1,
        None => dir.ancestors().take_while(|above| owner(above) == owner(&dir)).count(),
    };
    let Some(path) = dir.ancestors().take(count).map(|above| above.join(NAME)).find(|path| path.is_file()) else {
        return Ok(ProjectFile::default());
    };
    let bytes =
        std::fs::read(&path).map_err(|error| format!("cannot read {}: {error}; make it readable", path.display()))?;
    let text = proto::text::decode(&bytes).map_err(|error| error.to_string());
    let refuse = |cause| format!("{}: {cause}; {EXAMPLES}", path.display());
    let file: ProjectFile =
        text.and_then(|text| toml::from_str(&text).map_err(|error| explain_toml(&text, &error))).map_err(refuse)?;
    file.project.as_deref().map(api::submit::check_project).transpose().map_err(|error| refuse(error.message))?;
    Options::parse(&entrances::PROJECT, &file.options).map_err(|error| {
        format!("{}: in options, {}", path.display(), [error.message, error.hint].join("; ").trim_end_matches("; "))
    })?;
    if let Some(pattern) = file.shared.iter().find(|pattern| matches_nothing(pattern, path.parent().unwrap_or(&dir))) {
        let remedy = "list each path by itself, as it is named from this folder, with / between its parts";
        return Err(format!("{}: {pattern:?} in shared would match nothing; {remedy}", path.display()));
    }
    Ok(file)
}

/// A slip in a pattern with `!` would show a private file to all readers.
fn matches_nothing(pattern: &str, dir: &Path) -> bool {
    let path = pattern.strip_prefix('!').unwrap_or(pattern);
    ["./", "../", "~/", "$", " "].iter().any(|start| path.starts_with(start))
        || ["\\", ", ", "//"].iter().any(|slip| path.contains(slip))
        || (dir.components().count() > 2 && Path::new(path).starts_with(dir))
}

/// The line and the cause of an error in the TOML `text`.
#[must_use]
pub fn explain_toml(text: &str, error: &toml::de::Error) -> String {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let number = before.matches('\n').count();
    let line = text.lines().nth(number).and_then(|line| line.split('#').next()).unwrap_or_default();
    let cause = line.chars().find_map(proto::text::look_alike).unwrap_or_else(|| error.message().replace('\n', ", "));
    format!("line {}: {cause}", number + 1)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_shared_pattern_that_would_match_nothing_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let absolute = format!("!{}/key", dir.path().canonicalize().unwrap().display());
        for pattern in ["!./data/key", "!data\\key", "!a, key", "! key", &absolute, "!data/key"] {
            std::fs::write(dir.path().join(super::NAME), format!("shared = ['*', '{pattern}']")).unwrap();
            assert_eq!(super::read(dir.path()).is_ok(), pattern == "!data/key", "{pattern}");
        }
    }

    #[test]
    fn a_mistake_names_its_line_and_a_character_that_only_looks_right() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(super::NAME), "cache = true\nproject =\u{a0}\"vision\"\n").unwrap();
        let error = super::read(dir.path()).unwrap_err();
        assert!(error.contains("fnode.toml: line 2: there is a no-break space"), "{error}");
    }
}
