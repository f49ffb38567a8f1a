//! The number that tells this release from the one before it. A node announces it as a label, and all new work requires
//! that label. The release before enforces labels, so it neither runs nor coordinates work that it would misread.

use std::collections::BTreeMap;

/// The protocol 8 is that of 0.7.0. A later release also announces the labels of earlier ones, which stored jobs require.
pub const PROTOCOL_LABEL: &str = "fnode.feature/protocol-8";

pub fn add_label(labels: &mut BTreeMap<String, String>) {
    labels.insert(PROTOCOL_LABEL.to_owned(), String::new());
}
