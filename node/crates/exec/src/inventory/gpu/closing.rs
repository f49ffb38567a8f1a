//! Which device files of NVIDIA's cards a job must not open.
//!
//! A job whose other cards are closed counts its own from 0. That is only right if the driver's libraries leave closed
//! cards out, so a probe observes it before any job depends on it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{LIST_LIMIT, NvmlGpu, ProbeProgram};
use crate::runner::{ClosedDevices, wants_isolation};

const VISIBLE: &str = "CUDA_VISIBLE_DEVICES";
/// The machine's numbers of a job's cards, in the order in which the job counts them. Container engines need these.
const OF_MACHINE: &str = "FNODE_MACHINE_GPUS";
/// A probe may fail for a while, as before the start of the fabric manager.
const RETRY_AFTER: Duration = Duration::from_mins(10);

/// The device file of each card or instance, by its UUID. It is empty if they cannot be closed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CardDevices(BTreeMap<String, String>);

/// The result of the last probe, and its time.
#[derive(Debug, Default)]
pub(super) struct ClosingProbe(Option<(CardDevices, bool, Instant)>);

impl ClosingProbe {
    pub(super) fn devices(&mut self, program: &ProbeProgram, cards: &[NvmlGpu]) -> CardDevices {
        let Ok(devices) = CardDevices::of(cards) else { return CardDevices::default() };
        self.0.take_if(|(probed, works, at)| *probed != devices || (!*works && at.elapsed() > RETRY_AFTER));
        let (_, works, _) =
            self.0.get_or_insert_with(|| (devices.clone(), devices.probe(program).is_ok(), Instant::now()));
        if *works { devices } else { CardDevices::default() }
    }
}

impl CardDevices {
    /// # Errors
    /// Why no files are known.
    pub fn of(cards: &[NvmlGpu]) -> Result<Self, &'static str> {
        let working = cards.iter().filter(|card| !card.uuid.is_empty());
        let files = working.map(|card| Some((card.uuid.clone(), format!("/dev/nvidia{}", card.minor?))));
        let files = files.collect::<Option<BTreeMap<_, _>>>().filter(|files| !files.is_empty());
        files.map(Self).ok_or("the driver names no device file for each card")
    }

    /// Closes all cards but one for a child process, and lets it count them.
    ///
    /// # Errors
    /// Why the cards cannot be closed for jobs.
    pub fn probe(&self, program: &ProbeProgram) -> Result<(), &'static str> {
        if !wants_isolation() {
            return Err("FNODE_ISOLATION=0 is set");
        }
        let mut closed = BTreeSet::from_iter(self.0.values().cloned());
        closed.pop_last();
        match program.count_cards(&closed, LIST_LIMIT) {
            Err(_) => Err("jobs get no mount namespace"),
            Ok(counts) if counts == "1 1" => Ok(()),
            Ok(_) => Err("the driver does not work with only one of its cards"),
        }
    }

    /// For a job with the cards `own` and the variables `env`. `None` if it has all cards.
    #[must_use]
    pub fn closed_for(&self, own: &BTreeSet<String>, env: &BTreeMap<String, String>) -> Option<ClosedDevices> {
        let open = BTreeSet::from_iter(own.iter().filter_map(|id| self.0.get(id)));
        let paths = BTreeSet::from_iter(self.0.values().filter(|path| !open.contains(path)).cloned());
        let visible = env.get(VISIBLE).map_or("", String::as_str);
        // A card that has appeared since the probe has no known file, so nothing says which number it would get.
        if paths.is_empty() || (!own.is_empty() && open.is_empty() && !visible.is_empty()) {
            return None;
        }
        let numbers = visible.split(',').map(str::parse).collect::<Result<Vec<u32>, _>>().ok();
        let mut variables = BTreeMap::from([(OF_MACHINE.to_owned(), String::new())]);
        if let Some(numbers) = numbers.filter(|_| !own.is_empty()) {
            let inside =
                numbers.iter().map(|number| numbers.iter().filter(|other| *other < number).count().to_string());
            let inside = Vec::from_iter(inside).join(",");
            // Apptainer's variables have a prefix.
            let names = env.keys().filter(|name| name.ends_with(VISIBLE));
            variables.extend(names.map(|name| (name.clone(), inside.clone())));
            let sorted = BTreeSet::from_iter(numbers).into_iter().map(|number| number.to_string());
            variables.insert(OF_MACHINE.to_owned(), Vec::from_iter(sorted).join(","));
        }
        Some(ClosedDevices { paths: Vec::from_iter(paths), variables })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn closed(own: &str, visible: &str) -> Option<String> {
        let cards = [("a", 2), ("b", 0), ("c", 1)].map(|(uuid, minor)| NvmlGpu {
            uuid: uuid.to_owned(),
            minor: Some(minor),
            ..NvmlGpu::default()
        });
        let (own, env) = (own.chars().map(String::from).collect(), [(VISIBLE.to_owned(), visible.to_owned())].into());
        let ClosedDevices { paths, variables } = CardDevices::of(&cards).unwrap().closed_for(&own, &env)?;
        Some(Vec::from_iter(paths.into_iter().chain(variables.into_values())).join(" "))
    }

    #[test]
    fn a_job_counts_its_cards_from_zero_and_keeps_their_order() {
        assert_eq!(closed("ac", "2,0").as_deref(), Some("/dev/nvidia0 1,0 0,2"));
        assert_eq!(closed("c", "GPU-c").as_deref(), Some("/dev/nvidia0 /dev/nvidia2 "));
        assert_eq!(closed("", "0").as_deref(), Some("/dev/nvidia0 /dev/nvidia1 /dev/nvidia2 "));
        assert_eq!((closed("abc", "0,1,2"), closed("d", "3")), (None, None));
    }
}
