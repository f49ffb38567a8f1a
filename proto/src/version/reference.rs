//! Names, aliases and references such as `images@v3`.

use std::fmt;

use super::AssetKind;
use super::series::bare_name;

/// Maximum length of names and aliases in bytes.
const NAME_MAX: usize = 128;
/// Minimum number of digits of a hash. Shorter texts are aliases.
const HASH_MIN: usize = 8;
const HASH_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VersionError {
    #[error(
        "{0:?} is not a valid name; use up to {NAME_MAX} letters, digits, '.', '_' and '-', begin with a letter or a digit, and do not end like '.v3'"
    )]
    Name(String),
    #[error("{0:?} is not a valid alias; use a name such as champion that is not latest, a version or a hash")]
    Alias(String),
    #[error("{0:?} is not a valid pattern; write for example train/**/*.png, with at most 256 bytes")]
    Pattern(String),
    #[error("{0:?} is not a path inside the job's directory; write for example data/train, or ../data beside it")]
    Path(String),
    #[error("two inputs would be at {0:?}; give one of them another path, as in PATH=NAME")]
    SamePath(String),
    #[error("there is no version {0}")]
    Missing(String),
    #[error("several versions have a hash that begins with {0}; write more digits")]
    Ambiguous(String),
}

/// Names one version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// `NAME`, `PROJECT/NAME`, or [a lasting name](super::series::lasting_name).
    pub name: String,
    pub selector: Selector,
    /// Whether the text was only a name.
    pub is_name: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector {
    Latest,
    /// `v3` or `v3-1a2b`.
    Label(String),
    Alias(String),
    /// A hash, or its start.
    Hash(String),
}

impl Reference {
    /// Parses `[PROJECT/]NAME[@SELECTOR]`, or a key of ML Lab such as `datasets/NAME.v3`.
    ///
    /// # Errors
    /// The name or the alias is invalid.
    pub fn parse(kind: AssetKind, text: &str) -> Result<Self, VersionError> {
        let last = bare_name(text);
        let project = &text[..text.len() - last.len()];
        let of_ml_lab = last.rsplit_once('.').filter(|(_, end)| is_label(end) && !last.contains('@'));
        let parts = last.split_once('@').or(of_ml_lab);
        let (name, selector) = parts.unwrap_or((last, "latest"));
        let is_folder = of_ml_lab.is_some() && project.strip_suffix('/') == Some(kind.plural());
        let name = if is_folder { name.to_owned() } else { format!("{project}{name}") };
        check_full_name(name.strip_prefix('/').unwrap_or(&name)).map_err(|_| VersionError::Name(name.clone()))?;
        Ok(Self { name, selector: Selector::parse(selector)?, is_name: parts.is_none() })
    }

    /// Whether it can only mean one content.
    #[must_use]
    pub fn has_whole_hash(&self) -> bool {
        matches!(&self.selector, Selector::Hash(text) | Selector::Label(text) if text.len() >= HASH_MAX)
    }
}

impl Selector {
    fn parse(text: &str) -> Result<Self, VersionError> {
        match text {
            "latest" => Ok(Self::Latest),
            _ if is_label(text) => Ok(Self::Label(text.to_owned())),
            _ if (HASH_MIN..=HASH_MAX).contains(&text.len()) && is_hex(text) => Ok(Self::Hash(text.to_owned())),
            _ if is_number(text) => Ok(Self::Label(format!("v{text}"))),
            _ if is_word(text) => Ok(Self::Alias(text.to_owned())),
            _ => Err(VersionError::Alias(text.to_owned())),
        }
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("latest"),
            Self::Label(text) | Self::Alias(text) | Self::Hash(text) => f.write_str(text),
        }
    }
}

/// A name must be safe as the name of a directory, and must not look like a reference to a version.
///
/// # Errors
/// [`VersionError::Name`].
pub fn check_name(name: &str) -> Result<(), VersionError> {
    let has_version = name.rsplit_once('.').is_some_and(|(_, end)| is_label(end));
    if is_word(name) && !has_version { Ok(()) } else { Err(VersionError::Name(name.to_owned())) }
}

/// Checks `NAME` or `PROJECT/NAME`. An address such as `models:/NAME` or a path such as `./data` is neither.
///
/// # Errors
/// [`VersionError::Name`].
pub fn check_full_name(text: &str) -> Result<(), VersionError> {
    let Some((project, name)) = text.split_once('/') else { return check_name(text) };
    let is_project =
        !matches!(project, "" | "." | "..") && !project.ends_with(':') && !project.contains(char::is_control);
    if is_project && check_name(name).is_ok() { Ok(()) } else { Err(VersionError::Name(text.to_owned())) }
}

/// # Errors
/// [`VersionError::Alias`] if a reference with this text would mean something else.
pub fn check_alias(alias: &str) -> Result<(), VersionError> {
    match Selector::parse(alias)? {
        Selector::Alias(_) => Ok(()),
        _ => Err(VersionError::Alias(alias.to_owned())),
    }
}

fn is_word(text: &str) -> bool {
    text.len() <= NAME_MAX
        && text.starts_with(char::is_alphanumeric)
        && text.chars().all(|c| c.is_alphanumeric() || matches!(c, '.' | '_' | '-'))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.len() <= 20 && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn is_label(text: &str) -> bool {
    text.strip_prefix('v').is_some_and(|rest| match rest.split_once('-') {
        Some((number, hash)) => is_number(number) && matches!(hash.len(), 4 | 64) && is_hex(hash),
        None => is_number(rest),
    })
}
