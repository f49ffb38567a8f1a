//! The secrets of a job that its installer gets, as for a private repository. The key has only their user. They are kept
//! out of the log and of the files that other nodes copy.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::path::Path;

use job_files::JobDirectory;
use memchr::memmem;

use super::recipe::{Recipe, frame};
use super::settings::is_index_credential;
use super::store::{PROJECT, VENV};
use crate::file_stats;
use crate::runner::SECRET_PREFIX;

/// A shorter value, such as the user name `git`, is part of too many words.
const HIDDEN_LENGTH_MIN: usize = 4;
/// Number of bytes of each file that are searched. Larger files are libraries from an index.
const SEARCHED_MAX: u64 = 64 << 20;

/// Values by the names of their variables.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct BuildSecrets(BTreeMap<String, String>);

impl fmt::Debug for BuildSecrets {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_set().entries(self.0.keys()).finish()
    }
}

impl BuildSecrets {
    #[must_use]
    pub fn new(values: BTreeMap<String, String>) -> Self {
        Self(values)
    }

    /// Those that the requirements name, and those of git and of indexes. Later jobs share the result of a build, so
    /// the code of its packages gets no others.
    pub(super) fn needed_by(&self, recipe: &Recipe) -> Self {
        let mut needed = self.0.clone();
        needed.retain(|name, _| {
            name.starts_with("GIT_") || is_index_credential(name) || recipe.variables().any(|named| named == name)
        });
        Self(needed)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Tells builds with other secrets apart. It stays in memory.
    pub(super) fn digest(&self) -> String {
        super::travel::digest(|hasher| self.0.values().for_each(|value| frame(hasher, value.as_bytes())))
    }

    /// The variables for `fnode install-packages`. Every user of the machine could read an argument.
    pub(super) fn variables(&self) -> impl Iterator<Item = (String, &String)> {
        self.0.iter().map(|(name, value)| (format!("{SECRET_PREFIX}{name}"), value))
    }

    /// Replaces each `${NAME}`, as installers do in a requirements file.
    pub(super) fn expand(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, (name, value)| text.replace(&format!("${{{name}}}"), value))
    }

    /// The lines of the values, and the passwords of the addresses in them.
    fn hidden(&self) -> impl Iterator<Item = &str> {
        let lines = self.0.values().flat_map(|value| value.lines());
        let passwords = lines.clone().flat_map(credentials_in).filter_map(|it| it.rsplit(':').next());
        lines.chain(passwords).filter(|text| text.len() >= HIDDEN_LENGTH_MIN)
    }

    /// Copies the output of a tool to its log. Blocks.
    pub(super) fn copy_hiding(&self, output: impl Read, mut log: File) -> io::Result<()> {
        for line in BufReader::new(output).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned() + "\n";
            log.write_all(self.hidden().fold(line, |line, text| line.replace(text, "****")).as_bytes())?;
        }
        Ok(())
    }

    /// Removes the credentials that git and the installers have noted in the environment at `place`. Returns a file
    /// that still contains a secret, because a package has written it. Blocks.
    pub(super) fn remove_from(&self, place: &Path) -> io::Result<Option<String>> {
        let mut left = None;
        for top in [VENV, PROJECT].into_iter().filter(|_| !self.is_empty()) {
            let directory = JobDirectory::open(&place.join(top))?;
            for name in file_stats::look(&place.join(top))?.into_keys() {
                let path = Path::new(&name);
                if !directory.metadata(path)?.is_file() {
                    continue;
                }
                let mut bytes = Vec::new();
                directory.read(path)?.take(SEARCHED_MAX).read_to_end(&mut bytes)?;
                if self.are_in(&bytes)
                    && (name.contains(".git/") || name.ends_with("direct_url.json"))
                    && let Ok(text) = std::str::from_utf8(&bytes)
                {
                    bytes = without_credentials(text).into_bytes();
                    directory.remove(path)?;
                    directory.create(path, 0o644)?.write_all(&bytes)?;
                }
                if self.are_in(&bytes) {
                    left = Some(name);
                }
            }
        }
        Ok(left)
    }

    fn are_in(&self, bytes: &[u8]) -> bool {
        self.hidden().any(|text| memmem::find(bytes, text.as_bytes()).is_some())
    }
}

/// The `user:password` of each address in a text.
fn credentials_in(text: &str) -> impl Iterator<Item = &str> {
    let hosts = text.split("://").skip(1).filter_map(|rest| rest.split(['/', ' ', '\n', '"']).next());
    hosts.filter_map(|host| Some(host.rsplit_once('@')?.0))
}

fn without_credentials(text: &str) -> String {
    credentials_in(text).fold(text.to_owned(), |text, credentials| text.replace(&format!("://{credentials}@"), "://"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_shows_neither_a_secret_nor_the_password_in_one() {
        let values = [("TOKEN", "ghp_1234"), ("GIT_A", "'url.https://ada:sesame@lab/'"), ("USER", "git")];
        let secrets = BuildSecrets(values.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        let log = tempfile::NamedTempFile::new().unwrap();
        secrets.copy_hiding(&b"git ghp_1234\nwrong: sesame"[..], log.reopen().unwrap()).unwrap();
        assert_eq!(std::fs::read_to_string(log.path()).unwrap(), "git ****\nwrong: ****\n");
        assert_eq!(format!("{secrets:?}"), r#"{"GIT_A", "TOKEN", "USER"}"#);
        assert_eq!(without_credentials("url = https://ada:ghp_1234@lab/a.git@v1\n"), "url = https://lab/a.git@v1\n");
    }
}
