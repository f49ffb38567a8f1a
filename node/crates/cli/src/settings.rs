//! The setting that every command needs: the data directory, and where its path comes from.

use std::fmt;
use std::path::{Path, PathBuf};

pub use client::connection::Variables;

use crate::data_directory::default_in;
use client::error::ClientError;

/// Path of the socket of a node that serves several users of this machine. The daemon opens this socket, and commands
/// connect to it first.
pub const SOCKET_VARIABLE: &str = "FNODE_SOCKET";

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingOrigin {
    Flag(&'static str),
    Variable(&'static str),

    Default,
}

/// A value and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting<T> {
    pub value: T,
    pub origin: SettingOrigin,
}

impl fmt::Display for SettingOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(name) => write!(f, "{name}"),
            Self::Variable(name) => write!(f, "{name}"),
            Self::Default => write!(f, "default"),
        }
    }
}

/// The data directory: the value of `--home`, or else `FNODE_HOME`, or else this machine's in the home of the user.
pub fn home(flag: Option<&Path>, variables: Variables<'_>) -> Result<Setting<PathBuf>, ClientError> {
    let (value, origin) = match (flag, variables("FNODE_HOME"), variables("HOME")) {
        (Some(dir), _, _) => (dir.to_owned(), SettingOrigin::Flag("--home")),
        (None, Some(dir), _) if !dir.is_empty() => (PathBuf::from(dir), SettingOrigin::Variable("FNODE_HOME")),
        (None, _, Some(home)) if !home.is_empty() => (default_in(Path::new(&home)), SettingOrigin::Default),
        _ => {
            return Err(ClientError::usage(
                "there is no data directory, because HOME is not set",
                "choose a directory with --home DIR",
            ));
        }
    };
    if value.as_os_str().is_empty() {
        return Err(ClientError::usage("--home is empty", "write the path of a directory"));
    }
    let value = std::path::absolute(&value).unwrap_or(value);
    Ok(Setting { value, origin })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_directory_is_found() {
        let with = |name: &str| match name {
            "FNODE_HOME" => Some("/a".to_owned()),
            "HOME" => Some("/h".to_owned()),
            _ => None,
        };
        assert_eq!(home(None, &with).unwrap().value, Path::new("/a"));
        assert_eq!(home(Some(Path::new("/b")), &with).unwrap().value, Path::new("/b"));
        let only_home = |name: &str| (name == "HOME").then(|| "/h".to_owned());
        assert_eq!(home(None, &only_home).unwrap().value, Path::new("/h/.fnode"));
        assert!(home(None, &|_| None).is_err());
    }
}
