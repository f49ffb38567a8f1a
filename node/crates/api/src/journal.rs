//! Requests and responses about journals: named lists of text entries that all nodes serve in one order. The storage
//! for Optuna is built on them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Maximum size of the entries of one append in bytes, with one more byte for each entry.
pub const APPEND_MAX: usize = 63 << 10;

/// `GET /journals`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Journals {
    pub journals: Vec<JournalInfo>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JournalInfo {
    pub name: String,
    /// Other projects write `PROJECT/NAME`.
    #[serde(default)]
    pub project: String,
    /// The user who appended first.
    pub user: String,
}

/// Query of `GET /journals/{name}`. The response contains what has reached the answering node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct JournalQuery {
    /// The `cursor` of the last response. Empty for the beginning.
    pub after: String,
}

/// `POST /journals/{name}`. The first append creates the journal. Without entries, the node only waits until it has
/// everything that was appended before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AppendRequest {
    /// The `cursor` of the last response. Empty for the beginning.
    pub after: String,
    /// A random text, required with entries. A request that is repeated with the same `id` and `after` appends once.
    pub id: String,
    /// Lines of text. They stay together and in this order.
    pub entries: Vec<String>,
}

/// The entries after a cursor. A journal that does not exist has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JournalPage {
    /// The project of the journal that the name has meant.
    #[serde(default)]
    pub project: String,
    pub entries: Vec<String>,
    /// The place after these entries.
    pub cursor: String,
    pub has_more: bool,
    /// Id of the node that ordered the last append. It orders the next ones while it is up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_writer: Option<String>,
    /// The caller has read entries that are no longer in the journal, because it was deleted or because a partition
    /// has healed. Nothing was appended. The caller must read again from the beginning.
    pub diverged: bool,
}
