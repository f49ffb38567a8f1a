//! Accounts of the operating system: the names of users, and the list of users with access to the node.
//!
//! Directory services can be slow. Call these functions only on a thread that may block.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::fmt;
use std::str::FromStr;

use nix::unistd::{Gid, Group, Uid, User, getgrouplist};

/// Maximum length of the name of a user or a group, in bytes.
const NAME_MAX: usize = 256;
/// Maximum number of names in a list.
const NAMES_MAX: usize = 1_000;

/// Users of this machine who may use the node, in addition to its owner. An entry is a user name, or `@lab` for all
/// members of the group `lab`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users(BTreeSet<String>);

impl FromStr for Users {
    type Err = String;

    /// Parses names that are separated by commas. Whether the accounts exist is only checked when a user connects.
    fn from_str(text: &str) -> Result<Self, String> {
        let names: BTreeSet<String> =
            text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect();
        let is_name = |name: &str| {
            let name = name.strip_prefix('@').unwrap_or(name);
            let is_plain = |c: char| !c.is_control() && !c.is_whitespace() && !matches!(c, ':' | '/' | '@');
            !name.is_empty() && name.len() <= NAME_MAX && name.chars().all(is_plain)
        };
        if let Some(name) = names.iter().find(|name| !is_name(name)) {
            return Err(format!("{name:?} is not a user or @group; separate names with commas: ada,@lab"));
        }
        if names.len() > NAMES_MAX {
            return Err(format!(
                "the list has more than {NAMES_MAX} names; put the users into a group and write @GROUP"
            ));
        }
        Ok(Self(names))
    }
}

impl fmt::Display for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.iter().map(String::as_str).collect::<Vec<_>>().join(","))
    }
}

impl Users {
    /// Whether only the owner may use the node.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The name of the user `uid`, if this user may use the node.
    pub fn admit(&self, uid: u32) -> Option<String> {
        let user = User::from_uid(Uid::from_raw(uid)).ok().flatten()?;
        self.includes(&user).then_some(user.name)
    }

    /// Whether the account `name` exists and may use the node.
    pub fn admits_name(&self, name: &str) -> bool {
        User::from_name(name).ok().flatten().is_some_and(|user| self.includes(&user))
    }

    fn includes(&self, user: &User) -> bool {
        self.0.contains(&user.name) || self.names_group_of(user)
    }

    fn names_group_of(&self, user: &User) -> bool {
        let mut named = self.0.iter().filter_map(|name| name.strip_prefix('@')).peekable();
        if named.peek().is_none() {
            return false;
        }
        let Ok(name) = CString::new(user.name.as_str()) else { return false };
        let groups: Vec<Gid> = getgrouplist(&name, user.gid).unwrap_or_default();
        named.any(|name| Group::from_name(name).ok().flatten().is_some_and(|group| groups.contains(&group.gid)))
    }
}

/// The name of the user `uid`, or the number if there is no such account.
pub fn name_of(uid: u32) -> String {
    User::from_uid(Uid::from_raw(uid)).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name)
}

/// The name of the account under which the node runs. Only the first call asks the system.
pub fn own_name() -> &'static str {
    static NAME: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| name_of(Uid::current().as_raw()));
    &NAME
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_admitted_by_name_and_by_group() {
        let admit = |users: &str, uid| users.parse::<Users>().unwrap().admit(uid);
        assert_eq!(name_of(0), "root");
        assert_eq!(admit("", 0), None);
        assert_eq!(admit("ada, root", 0).as_deref(), Some("root"));
        assert_eq!(admit("@root", 0).as_deref(), Some("root"), "the primary group of root");
        assert_eq!(admit("@no-such-group,ada", 0), None);
        // A job cannot run as a user id that has no account.
        assert_eq!(admit("3999999999", 3_999_999_999), None);
        assert_eq!(name_of(3_999_999_999), "3999999999");
    }

    #[test]
    fn invalid_names_are_refused() {
        assert_eq!("@lab,ada,,ada".parse::<Users>().unwrap().to_string(), "@lab,ada");
        for wrong in ["@", "a b", "ada,x:y", "@@lab", "a/b"] {
            assert!(wrong.parse::<Users>().unwrap_err().contains("is not a user or @group"), "{wrong}");
        }
    }
}
