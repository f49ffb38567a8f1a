//! JSON fields that a release had under another name. A response has the value under both names.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Done;
use crate::cache::{
    CacheChecked, CacheCollected, CacheDamage, CacheEntries, CacheEntryInfo, CachePurged, CacheStats, CacheUse,
    CacheWhy,
};
use crate::job::{ArchiveInfo, AttemptInfo, JobDetails};
use crate::record::RecordInfo;
use crate::runtime_info::RuntimeInfo;

/// Each type must have `#[serde(remote = "Self")]`.
macro_rules! aliases {
    ($($owner:ident { $($(#[$skip:meta])? $old:ident: $type:ty = $new:ident),* })*) => {
        /// The name of the type, the deprecated field, and the field that replaces it.
        pub const FIELDS: &[(&str, &str, &str)] = &[$($((stringify!($owner), stringify!($old), stringify!($new)),)*)*];

        $(impl Serialize for $owner {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                fn current<S: Serializer>(value: &&$owner, serializer: S) -> Result<S::Ok, S::Error> {
                    $owner::serialize(value, serializer)
                }
                #[derive(Serialize)]
                struct Both<'a> {
                    #[serde(flatten, serialize_with = "current")]
                    current: &'a $owner,
                    $($(#[$skip])? $old: &'a $type,)*
                }
                Both { current: self, $($old: &self.$new,)* }.serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for $owner {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Self::deserialize(deserializer)
            }
        })*
    };
}

aliases! {
    JobDetails { stop_wished: bool = stop_requested }
    ArchiveInfo { owed: bool = pending }
    AttemptInfo { #[serde(skip_serializing_if = "Option::is_none")] ran_with: Option<RuntimeInfo> = runtime_info }
    RecordInfo { #[serde(skip_serializing_if = "Option::is_none")] ran_with: Option<RuntimeInfo> = runtime_info }
    Done { #[serde(skip_serializing_if = "String::is_empty")] value: String = cache_entry }
    CacheEntries { values: Vec<CacheEntryInfo> = entries }
    CacheStats { values: u64 = entries, here_values: u64 = here_entries, kept_values: u64 = kept_entries }
    CacheUse { values: u64 = entries }
    CacheWhy { value: CacheEntryInfo = entry }
    CachePurged { values: u64 = entries }
    CacheChecked { values: u64 = entries }
    CacheDamage { mended: bool = repaired }
    CacheCollected { values: u64 = entries }
}
