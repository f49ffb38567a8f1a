//! Decides whose modification times count. `stat` returns the type and the times together, and most callers want only the
//! type. Python says which times it uses. Any other program may use all that it has got.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;

use proto::reuse::observation::{Aspect, Observation};
use proto::reuse::trace::{Fingerprint, OutsideFact, TraceEvent};
use proto::reuse::zones::Zone;

use crate::fingerprint::with_time;
use crate::recorder::{FoundPath, Recorder};

/// The time of each further path counts at once.
const REMEMBERED_MAX: usize = 200_000;

/// A later one includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TimeUse {
    /// The job has opened the path, and can get its time from the descriptor.
    Opened,
    Examined,
    /// Its mode, its owner or its links were read. The node sets these in the job's directory, and elsewhere their change
    /// changes a time.
    Attributes,
    Compared,
    /// The value itself may be in the result.
    Taken,
}

/// By inode and path. The fingerprint is `None` inside of the job's directory.
#[derive(Default)]
pub(crate) struct SeenTimes(BTreeMap<(u64, String), (Option<Fingerprint>, TimeUse)>);

impl SeenTimes {
    pub(crate) fn note(&mut self, place: &FoundPath, how: TimeUse, recorder: &mut Recorder) {
        let Some(meta) = place.meta.as_ref().filter(|_| recorder.lacks_time(place)) else { return };
        let time = || if place.outdated.is_some() { Fingerprint::Unknown } else { with_time(&place.path, meta) };
        let outside = || (place.zone != Zone::Inside).then(time);
        let key = (meta.ino(), place.text.clone());
        if self.0.len() >= REMEMBERED_MAX && !self.0.contains_key(&key) {
            return write(recorder, key.1, outside(), TimeUse::Taken);
        }
        let known = &mut self.0.entry(key).or_insert_with(|| (outside(), how)).1;
        *known = how.max(*known);
    }

    pub(crate) fn on_use(&mut self, inode: u64, how: TimeUse) {
        let of_inode = self.0.range_mut((inode, String::new())..).take_while(|(key, _)| key.0 == inode);
        of_inode.for_each(|(_, (_, known))| *known = how.max(*known));
    }

    /// With `may_have_used_all`, a Python has not said which times it has used.
    pub(crate) fn finish(&mut self, recorder: &mut Recorder, may_have_used_all: bool) {
        for ((_, path), (outside, how)) in std::mem::take(&mut self.0) {
            // Compiled code that picks the newest entry of a directory examines all of them, and opens one.
            let is_suspected = may_have_used_all || (outside.is_some() && recorder.has_passed_over(&path));
            match how {
                TimeUse::Examined | TimeUse::Attributes if is_suspected => {
                    write(recorder, path, outside, TimeUse::Taken)
                }
                TimeUse::Opened | TimeUse::Examined => {}
                TimeUse::Attributes if outside.is_none() => {}
                _ if recorder.has_executed(&path) => {}
                TimeUse::Attributes | TimeUse::Compared | TimeUse::Taken => write(recorder, path, outside, how),
            }
        }
    }
}

fn write(recorder: &mut Recorder, path: String, outside: Option<Fingerprint>, how: TimeUse) {
    if let Some(fingerprint) = outside {
        return recorder.write(&TraceEvent::Timed(OutsideFact { path, fingerprint }));
    }
    let aspects: &[Aspect] = if how == TimeUse::Taken { &[Aspect::Stamp] } else { &[Aspect::Product, Aspect::Time] };
    aspects.iter().for_each(|aspect| recorder.write(&TraceEvent::Inside(Observation::new(aspect.clone(), &path))));
}
