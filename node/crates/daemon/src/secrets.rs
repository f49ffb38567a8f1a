//! Secrets that users have stored on this node (`fnode secret`). Each is a file with mode 0600. They are read when a
//! job that needs them starts on this node, or on another member that requests them. They are never written to the log
//! or returned by the API. `.copies/` has the copies that the keeper makes, also of the secrets of other nodes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use proto::ContentId;

use api::submit::secret::SECRET_MAX;
use local::private_files::write_private;

/// The secrets of this node.
#[derive(Clone, Debug)]
pub struct Secrets(PathBuf);

/// Why a secret cannot be stored.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The name is not valid for an environment variable.
    #[error("\"{0}\" cannot name a secret; use letters, digits and _, not starting with a digit")]
    Name(String),
    /// The value is too long or contains a NUL byte.
    #[error("the value of {0} is longer than 64 KiB or contains a NUL byte")]
    Value(String),
    /// The operating system reported an error.
    #[error("cannot store secret {name}: {source}")]
    Io { name: String, source: std::io::Error },
}

impl Secrets {
    /// The secrets in the directory `dir`, which need not exist yet.
    #[must_use]
    pub fn new(dir: PathBuf) -> Self {
        Self(dir)
    }

    pub(crate) fn check(name: &str, value: &[u8]) -> Result<(), SecretError> {
        check_name(name)?;
        if value.len() > SECRET_MAX || value.contains(&0) { Err(SecretError::Value(name.to_owned())) } else { Ok(()) }
    }

    /// Stores `value` under `name`. Replaces an earlier value.
    ///
    /// # Errors
    /// [`SecretError`].
    pub fn set(&self, name: &str, value: &[u8]) -> Result<(), SecretError> {
        Self::check(name, value)?;
        let write = || {
            std::fs::create_dir_all(&self.0)?;
            write_private(&self.0.join(name), value)
        };
        write().map_err(|source| SecretError::Io { name: name.to_owned(), source })
    }

    /// The names of all secrets, in alphabetical order.
    #[must_use]
    pub fn list(&self) -> Vec<String> {
        let files = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        let mut names: Vec<String> = files.filter_map(|file| file.file_name().into_string().ok()).collect();
        names.retain(|name| check_name(name).is_ok());
        names.sort();
        names
    }

    /// Removes a secret. Returns whether it existed.
    ///
    /// # Errors
    /// [`SecretError`].
    pub fn remove(&self, name: &str) -> Result<bool, SecretError> {
        check_name(name)?;
        match std::fs::remove_file(self.0.join(name)) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(source) => Err(SecretError::Io { name: name.to_owned(), source }),
        }
    }

    /// The value of a copy. `None` if it is not here, or damaged.
    pub(crate) fn copy(&self, id: ContentId) -> Option<Vec<u8>> {
        let bytes = std::fs::read(self.copies().join(id.to_string())).ok()?;
        let (hash, value) = bytes.split_first_chunk()?;
        (ContentId::of(value).0 == *hash).then(|| value.to_vec())
    }

    pub(crate) fn store_copy(&self, id: ContentId, value: &[u8]) -> std::io::Result<()> {
        std::fs::create_dir_all(self.copies())?;
        write_private(&self.copies().join(id.to_string()), &[&ContentId::of(value).0, value].concat())
    }

    pub(crate) fn copy_ids(&self) -> Vec<ContentId> {
        let files = std::fs::read_dir(self.copies()).into_iter().flatten().flatten();
        files.filter_map(|file| file.file_name().to_string_lossy().parse().ok()).collect()
    }

    /// Removes the other copies. If that fails, the next call tries it again.
    pub(crate) fn retain_copies(&self, is_named: impl Fn(ContentId) -> bool) {
        for id in self.copy_ids().into_iter().filter(|&id| !is_named(id)) {
            let _ = std::fs::remove_file(self.copies().join(id.to_string()));
        }
    }

    fn copies(&self) -> PathBuf {
        self.0.join(".copies")
    }

    /// The values of those secrets in `names` that this node has.
    pub(crate) fn known<'a>(&self, names: impl IntoIterator<Item = &'a String>) -> BTreeMap<String, String> {
        let value = |name: &String| {
            let bytes = check_name(name).ok().and_then(|()| std::fs::read(self.0.join(name)).ok())?;
            Some((name.clone(), String::from_utf8(bytes).ok()?))
        };
        names.into_iter().filter_map(value).collect()
    }
}

fn check_name(name: &str) -> Result<(), SecretError> {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let sound = !name.is_empty()
        && name.len() <= 128
        && name.chars().all(plain)
        && !name.starts_with(|c: char| c.is_ascii_digit());
    if sound { Ok(()) } else { Err(SecretError::Name(name.to_owned())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_can_be_stored_listed_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let secrets = Secrets::new(dir.path().join("secrets"));
        assert!(secrets.list().is_empty());
        secrets.set("TOKEN", b"abc").unwrap();
        assert_eq!(secrets.list(), ["TOKEN"]);
        let names = ["TOKEN".to_owned()];
        assert_eq!(secrets.known(&names)["TOKEN"], "abc");
        assert!(secrets.remove("TOKEN").unwrap() && !secrets.remove("TOKEN").unwrap());
        assert!(secrets.known(&names).is_empty());
        for name in ["", "../x", "1A", "a-b"] {
            assert!(secrets.set(name, b"").is_err(), "{name}");
        }
    }
}
