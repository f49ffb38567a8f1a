//! Where each packed blob is. Every step of a submission asks this for each file.

use std::collections::HashMap;

use proto::ContentId;

use super::PackPlace;

/// One table for each first byte of an id. A list by that byte reads only one, and growing moves only one.
pub(super) struct PackIndex([HashMap<ContentId, PackPlace>; 256]);

impl Default for PackIndex {
    fn default() -> Self {
        Self(std::array::from_fn(|_| HashMap::new()))
    }
}

impl PackIndex {
    pub(super) fn with_prefix(&self, prefix: u8) -> &HashMap<ContentId, PackPlace> {
        &self.0[usize::from(prefix)]
    }

    pub(super) fn get(&self, id: &ContentId) -> Option<&PackPlace> {
        self.with_prefix(id.0[0]).get(id)
    }

    pub(super) fn get_mut(&mut self, id: &ContentId) -> Option<&mut PackPlace> {
        self.0[usize::from(id.0[0])].get_mut(id)
    }

    pub(super) fn insert(&mut self, id: ContentId, place: PackPlace) -> Option<PackPlace> {
        self.0[usize::from(id.0[0])].insert(id, place)
    }

    pub(super) fn remove(&mut self, id: &ContentId) -> Option<PackPlace> {
        self.0[usize::from(id.0[0])].remove(id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&ContentId, &PackPlace)> {
        self.0.iter().flatten()
    }
}
