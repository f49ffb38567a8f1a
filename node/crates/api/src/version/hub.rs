//! Repositories of the Hugging Face Hub: their addresses, and the versions that are copies of them.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub const SCHEME: &str = "hf://";
pub const MAIN: &str = "main";
const COMMIT_DIGITS: usize = 40;
const SHORT_COMMIT_MIN: usize = 7;
/// Leaves room for a suffix within the limit for names.
const NAME_MAX: usize = 112;

/// `hf://OWNER/NAME[@REVISION][:PATTERN]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HubAddress {
    pub repository: String,
    pub revision: String,
    /// Empty: the usual files, which have one format of the weights.
    pub pattern: String,
}

impl HubAddress {
    /// # Errors
    /// One line with the correct form. It does not repeat the text, which may contain a token.
    pub fn parse(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix(SCHEME).unwrap_or_default();
        let (rest, pattern) = rest.split_once(':').unwrap_or((rest, ""));
        let (path, revision) = rest.split_once('@').unwrap_or((rest, MAIN));
        let is_word = |part: &str| {
            let is_plain = part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-+".contains(&byte));
            is_plain && (1..=96).contains(&part.len()) && !part.starts_with(['.', '-'])
        };
        let is_name = |part: &str| is_word(part) && !part.contains("--") && !part.contains('+');
        match path.trim_end_matches('/').split('/').collect::<Vec<_>>()[..] {
            [owner, name] | ["datasets" | "models", owner, name]
                if is_name(owner) && is_name(name) && revision.len() < 256 && revision.split('/').all(is_word) =>
            {
                proto::version::Pattern::parse(pattern).map_err(|error| error.to_string())?;
                Ok(Self { repository: format!("{owner}/{name}"), revision: revision.into(), pattern: pattern.into() })
            }
            _ => Err("not a repository of the Hub; write hf://OWNER/NAME or hf://OWNER/NAME@REVISION".to_owned()),
        }
    }

    /// The name of its copy, unless a user chooses one. Jobs always find it under this name.
    #[must_use]
    pub fn name(&self) -> String {
        let name: String = self.repository.replace('/', "--").chars().take(NAME_MAX).collect();
        if proto::version::check_name(&name).is_ok() { name } else { name.replace('.', "-") }
    }

    #[must_use]
    pub fn at(&self, revision: &str) -> Self {
        Self { revision: revision.to_owned(), ..self.clone() }
    }

    /// The copy that it means without a question to the Hub. `copies` are those of its repository.
    #[must_use]
    pub fn choose<'a>(&self, copies: &'a [HubCopy]) -> Option<&'a HubCopy> {
        let is_meant = |copy: &&HubCopy| {
            copy.revision == self.revision
                || self.revision.len() >= SHORT_COMMIT_MIN && copy.commit.starts_with(&self.revision)
        };
        let with_files = |meant: &HubCopy| {
            let fitting = copies.iter().filter(|copy| copy.commit == meant.commit && copy.pattern == self.pattern);
            // A later copy must not change what a commit means.
            Some((meant.unix_ms, fitting.min_by_key(|copy| copy.unix_ms)?))
        };
        Some(copies.iter().filter(is_meant).filter_map(with_files).max_by_key(|found| found.0)?.1)
    }
}

impl fmt::Display for HubAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}", self.repository)?;
        if self.revision != MAIN {
            write!(f, "@{}", self.revision)?;
        }
        if self.pattern.is_empty() { Ok(()) } else { write!(f, ":{}", self.pattern) }
    }
}

#[must_use]
pub fn is_commit(revision: &str) -> bool {
    revision.len() == COMMIT_DIGITS && revision.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Says that a version has the files of a commit, and by which revision they were asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct HubCopy {
    /// Full name of the dataset or model, as it was at its first version.
    pub name: String,
    /// Hash of the version.
    pub hash: String,
    /// `OWNER/NAME` on the Hub.
    pub repository: String,
    /// A branch, a tag or a commit.
    pub revision: String,
    pub commit: String,
    /// The pattern that chose the files. Empty: the usual ones.
    pub pattern: String,
    /// Whether the repository is gated or private.
    pub is_restricted: bool,
    /// What libraries ask the Hub about a model: `pipeline_tag`, `library_name` and `tags`. Also `adapter_base`, an
    /// address, and `left_out`, the files that repeat the weights.
    #[schema(value_type = Object)]
    pub facts: serde_json::Map<String, serde_json::Value>,
    /// When the revision was found to have this commit. The node sets it.
    pub unix_ms: u64,
}

impl HubCopy {
    #[must_use]
    pub fn address(&self) -> HubAddress {
        let Self { repository, revision, pattern, .. } = self.clone();
        HubAddress { repository, revision, pattern }
    }

    /// The model that a library loads together with this one, if this one is an adapter.
    #[must_use]
    pub fn base(&self) -> Option<HubAddress> {
        let pattern = proto::version::Pattern::parse(&self.pattern).ok()?;
        let base = HubAddress::parse(self.facts.get("adapter_base")?.as_str()?).ok()?;
        (pattern.matches(crate::replica::ADAPTER_CONFIG) && base.repository != self.repository).then_some(base)
    }

    /// Whether its texts are safe as parts of paths.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        is_commit(&self.commit) && HubAddress::parse(&self.address().to_string()) == Ok(self.address())
    }

    #[must_use]
    pub fn reference(&self) -> String {
        format!("{}@{}", self.name, self.hash)
    }
}

/// The copies of a repository that the caller can read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HubCopies {
    pub copies: Vec<HubCopy>,
}
