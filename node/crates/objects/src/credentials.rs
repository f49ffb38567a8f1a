//! The credentials for object stores. They come from the environment variables that the tools of the clouds use, or
//! from a file in the data directory that only its owner may read. They are never shown, logged or sent to other nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// Only variables with these prefixes are used.
const PREFIXES: [&str; 3] = ["AWS_", "GOOGLE_", "AZURE_"];

/// Names and values of the variables.
#[derive(Clone, Default)]
pub struct Credentials(BTreeMap<String, String>);

/// Reasons why the file with the credentials cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// An I/O error.
    #[error("cannot read {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    /// Other users can read the file.
    #[error("other users can read {}; run: chmod 600 {0}", path.display())]
    Open { path: PathBuf },
    /// A line has the wrong format.
    #[error("{} line {line} must be NAME=VALUE with the quotes of a shell, and NAME must start with AWS_, GOOGLE_ or AZURE_", path.display())]
    Line { path: PathBuf, line: usize },
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Credentials {
    /// Reads the variables of this process and those in `file`, which may be missing. The process has priority.
    ///
    /// # Errors
    /// [`CredentialsError`] if the file cannot be used.
    pub fn read(file: &Path) -> Result<Self, CredentialsError> {
        let variables =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        let ours = |name: &str| PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        let mut known = in_file(file)?;
        known.extend(variables.filter(|(name, value)| ours(name) && !value.is_empty()));
        Ok(Self(known))
    }

    /// Returns the variables whose name starts with `prefix`. The names are converted to lower case.
    pub(super) fn of<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (String, &'a str)> + 'a {
        let of = self.0.iter().filter(move |(name, _)| name.starts_with(prefix));
        of.map(|(name, value)| (name.to_ascii_lowercase(), value.as_str()))
    }

    /// Creates credentials from pairs alone, without the variables of this process.
    pub fn from_pairs(pairs: &[(&str, &str)]) -> Self {
        Self(pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect())
    }
}

fn in_file(path: &Path) -> Result<BTreeMap<String, String>, CredentialsError> {
    let io = |source| CredentialsError::Io { path: path.to_owned(), source };
    let text = match std::fs::read(path) {
        Ok(bytes) => proto::text::decode(&bytes).map_err(|why| io(io::Error::other(why)))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        Err(error) => return Err(io(error)),
    };
    if std::fs::metadata(path).map_err(io)?.permissions().mode() & 0o077 != 0 {
        return Err(CredentialsError::Open { path: path.to_owned() });
    }
    let mut known = BTreeMap::new();
    for (at, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // The content of the line is not shown, because it may be a secret without its name.
        let refusal = || CredentialsError::Line { path: path.to_owned(), line: at + 1 };
        let (name, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=').ok_or_else(refusal)?;
        // The name stays before the value, so that a value can begin with `#`.
        let words = shlex::split(&format!("{}={}", name.trim(), value.trim_start())).unwrap_or_default();
        let [assignment] = &words[..] else { return Err(refusal()) };
        let pair = assignment.split_once('=').filter(|(name, _)| PREFIXES.iter().any(|it| name.starts_with(it)));
        let (name, value) = pair.ok_or_else(refusal)?;
        known.insert(name.to_owned(), value.to_owned());
    }
    Ok(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str, mode: u32) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("storage.env");
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        (dir, path)
    }

    #[test]
    fn a_private_file_adds_missing_variables() {
        let (_dir, path) = file("# lab\nexport AZURE_TEST_NAME='lab' # ours\nGOOGLE_TEST=\"a=b\"\n\n", 0o600);
        let known = Credentials::read(&path).unwrap();
        assert_eq!(known.of("AZURE_TEST_").collect::<Vec<_>>(), [("azure_test_name".to_owned(), "lab")]);
        assert_eq!(known.of("GOOGLE_TEST").next().unwrap().1, "a=b");
        assert!(!format!("{known:?}").contains("a=b"), "values are never printed");
        assert_eq!(in_file(&path.with_file_name("none")).unwrap(), BTreeMap::new());
    }

    #[test]
    fn an_unprotected_or_invalid_file_is_rejected_without_showing_its_content() {
        let (_dir, path) = file("AWS_ACCESS_KEY_ID=x", 0o644);
        assert!(in_file(&path).unwrap_err().to_string().contains("chmod 600"));
        let (_dir, path) = file("AWS_ACCESS_KEY_ID=x\nhunter2\n", 0o600);
        let line = in_file(&path).unwrap_err().to_string();
        assert!(line.contains("line 2") && !line.contains("hunter2"), "{line}");
    }
}
