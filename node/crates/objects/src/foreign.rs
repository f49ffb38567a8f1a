//! Reads objects that other programs have written. Their names are taken as they are, and their hashes are not known.

use futures::TryStreamExt as _;
use object_store::path::Path as Key;
use object_store::{ObjectMeta, ObjectStoreExt as _};
use proto::model::place::Place;

use super::clouds::Retries;
use super::empty_segments::EMPTY;
use super::{Objects, StorageError, Why};

pub struct ForeignObject {
    /// Its path below the place. Empty if the place is this object.
    pub path: String,
    meta: ObjectMeta,
}

impl ForeignObject {
    pub fn size(&self) -> u64 {
        self.meta.size
    }

    pub fn file_name(&self) -> &str {
        self.meta.location.filename().unwrap_or_default()
    }

    /// A text that differs between objects, and changes with the content.
    pub fn identity(&self) -> String {
        let ObjectMeta { location, last_modified, size, e_tag, .. } = &self.meta;
        format!("{location} {last_modified} {size} {e_tag:?}")
    }
}

impl Objects {
    /// The object that `place` names, or else all below it.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn foreign(&self, place: &Place) -> Result<Vec<ForeignObject>, StorageError> {
        let failed = |error: object_store::Error| self.explain(StorageError::of(place, "", &error));
        let (store, key) =
            (self.open(place, Retries::Few)?, Key::parse(&place.prefix).map_err(|it| failed(it.into()))?);
        let single = if place.prefix.is_empty() { None } else { store.head(&key).await.ok() };
        let single = single.map(|meta| ForeignObject { path: String::new(), meta });
        if single.as_ref().is_some_and(|it| it.size() > 0) {
            return Ok(Vec::from_iter(single));
        }
        let mut found = Vec::new();
        for meta in store.list(Some(&key)).try_collect::<Vec<_>>().await.map_err(failed)? {
            let path = meta.location.as_ref().get(place.prefix.len()..).unwrap_or_default().trim_start_matches('/');
            // As for a file system, two slashes mean one.
            let path = format!("{path}/").replace(EMPTY, "").trim_end_matches('/').to_owned();
            // Consoles mark a folder with an empty object. The list has its name without the last slash.
            let is_folder =
                meta.size == 0 && matches!(store.head(&meta.location).await, Err(object_store::Error::NotFound { .. }));
            if !path.is_empty() && !is_folder {
                found.push(ForeignObject { path, meta });
            }
        }
        Ok(if found.is_empty() { Vec::from_iter(single) } else { found })
    }

    /// Gives each byte from `offset` on to `take`.
    ///
    /// # Errors
    /// [`StorageError`], also if the object has changed since it was listed.
    pub async fn read_foreign(
        &self,
        place: &Place,
        object: &ForeignObject,
        offset: u64,
        take: impl FnMut(&[u8]) -> Result<(), Why>,
    ) -> Result<(), StorageError> {
        self.stream(place, &object.path, Some(&object.meta), offset, take).await
    }
}
