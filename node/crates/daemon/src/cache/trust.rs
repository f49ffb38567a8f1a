//! Decides whose cached results the programs of this node may load. A result is a Python pickle, and loading it can run
//! code that its author has put into it. Users who do not trust each other therefore compute the same results
//! separately.
//!
//! The node writes into each record file who may load it (`files.rs`), and the Python package respects that.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use proto::{CacheEntry, CacheKey, CacheRecord, NodeId};

/// Maximum number of names in a list.
const NAMES_MAX: usize = 1_000;
/// Prefix of the hashed data, if users do not wait for the results of all others.
const LEASE_CONTEXT: &[u8] = b"fnode cache lease of a user 1\n";

/// Whose cached results programs load. All users load their own results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CacheTrust {
    /// The results of all members of the cluster.
    #[default]
    Everyone,
    /// Only their own results.
    SameUser,
    /// The results of these users.
    Users(BTreeSet<String>),
}

/// The user and the program for which a result is requested or stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CacheClient {
    pub(crate) user: String,
    /// The user ID of the program.
    pub(crate) uid: u32,
    /// Whether the program belongs to a job. Programs that the node's owner started by hand can choose `user`
    /// themselves.
    pub(crate) is_job: bool,
}

impl CacheTrust {
    /// Whether all users load the results of the user `maker`.
    pub(crate) fn is_trusted_by_all(&self, maker: &str) -> bool {
        match self {
            Self::Everyone => true,
            Self::SameUser => false,
            Self::Users(names) => names.contains(maker),
        }
    }

    /// Whether `reader` loads the results of the user `maker`. `None` stands for the node itself, which never runs
    /// their code.
    pub(crate) fn is_trusted(&self, maker: &str, reader: Option<&CacheClient>) -> bool {
        reader.is_none_or(|reader| reader.user == maker) || self.is_trusted_by_all(maker)
    }

    /// The results of a key that some program of this node may load at `unix_ms` (milliseconds since 1970), with the
    /// nodes that computed them. If everybody trusts everybody, this is at most one. Otherwise there can be one for
    /// each user.
    pub(crate) fn counting<'a>(&self, record: &'a CacheRecord, unix_ms: u64) -> Vec<(NodeId, &'a CacheEntry)> {
        if *self == Self::Everyone {
            return record.canonical(unix_ms).into_iter().collect();
        }
        let fresh = record.values.iter().filter(|(_, entry)| entry.is_fresh(unix_ms));
        fresh.map(|(stamp, entry)| (stamp.position.log.author, entry)).collect()
    }

    /// The key of the lease for a computation. If only the user's own programs load the result, only these wait for
    /// each other. All programs that the owner has started by hand count as one user.
    pub(crate) fn lease_key(&self, key: CacheKey, reader: &CacheClient) -> CacheKey {
        let user = if reader.is_job { reader.user.as_str() } else { "" };
        if self.is_trusted_by_all(user) {
            return key;
        }
        CacheKey(*blake3::hash(&[LEASE_CONTEXT, &key.0, user.as_bytes()].concat()).as_bytes())
    }
}

impl super::Cache {
    /// The users whose results all others take. `None`: everyone.
    #[must_use]
    pub fn trusted_users(&self) -> Option<BTreeSet<String>> {
        match &self.trust {
            CacheTrust::Everyone => None,
            CacheTrust::SameUser => Some([].into()),
            CacheTrust::Users(names) => Some(names.clone()),
        }
    }
}

impl FromStr for CacheTrust {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "everyone" => return Ok(Self::Everyone),
            "same-user" => return Ok(Self::SameUser),
            _ => {}
        }
        let names: BTreeSet<String> = text.split(',').map(|name| name.trim().to_owned()).collect();
        let is_name = |name: &String| !name.is_empty() && !name.contains(char::is_whitespace) && !name.contains('@');
        if names.len() > NAMES_MAX || !names.iter().all(is_name) {
            return Err("use everyone, same-user, or a list of user names such as ada,bob".to_owned());
        }
        Ok(Self::Users(names))
    }
}

impl fmt::Display for CacheTrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everyone => f.write_str("everyone"),
            Self::SameUser => f.write_str("same-user"),
            Self::Users(names) => f.write_str(&names.iter().map(String::as_str).collect::<Vec<_>>().join(",")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(user: &str) -> CacheClient {
        CacheClient { user: user.to_owned(), uid: 1, is_job: true }
    }

    #[test]
    fn users_load_their_own_results_and_those_that_the_setting_allows() {
        let ada = reader("ada");
        let trusts = |setting: &str, maker| setting.parse::<CacheTrust>().unwrap().is_trusted(maker, Some(&ada));
        for (setting, bob, carl) in [("everyone", true, true), ("same-user", false, false), ("bob,dora", true, false)] {
            assert_eq!((trusts(setting, "ada"), trusts(setting, "bob"), trusts(setting, "carl")), (true, bob, carl));
            assert_eq!(setting.parse::<CacheTrust>().unwrap().to_string(), setting);
        }
        for wrong in ["", "ada,,bob", "a b", "@lab"] {
            assert!(wrong.parse::<CacheTrust>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn programs_only_wait_for_results_that_they_may_load() {
        let key = CacheKey([1; 32]);
        let lease = |trust: &CacheTrust, user: &str| trust.lease_key(key, &reader(user));
        assert_eq!(lease(&CacheTrust::Everyone, "ada"), key);
        assert_ne!(lease(&CacheTrust::SameUser, "ada"), lease(&CacheTrust::SameUser, "bob"));
        let listed = "ada,bob".parse().unwrap();
        assert_eq!(lease(&listed, "ada"), lease(&listed, "bob"));
        assert_ne!(lease(&listed, "ada"), lease(&listed, "carl"));
        assert_eq!(lease(&CacheTrust::SameUser, "ada"), lease(&CacheTrust::SameUser, "ada"));
    }
}
