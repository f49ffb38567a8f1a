//! Decides which experiments repeat one configuration. They do if all that they got is equal, apart from seeds, from
//! names of output folders, and from what the user averages over. A doubt splits a group, which the user can see.

use std::collections::{BTreeMap, BTreeSet};

use crate::sweep::seeds::is_seed;
use crate::text::matches_glob;

/// Values by names such as `param:lr`, `file:model.py` and `package:torch`.
pub type RunSettings = BTreeMap<String, String>;

/// Parameters that say where a run writes, or what it is called.
pub const PLACES: [&str; 6] = ["output_dir", "out_dir", "logging_dir", "log_dir", "save_dir", "run_name"];
const COMMAND: &str = "command";
const INDEX: &str = "index";

/// One completed experiment.
#[derive(Clone, Debug, Default)]
pub struct RunSample {
    pub settings: RunSettings,
    /// The words of its command that no parameter stands for.
    pub words: Vec<String>,
    /// The index of the job of an array, which may choose what it does.
    pub member: Option<u32>,
    /// What tells it from the other runs of its configuration.
    pub repetition: RunSettings,
}

/// Whether one of the user's globs means a setting. They may leave out the kind.
#[must_use]
pub fn is_joined(over: &[String], name: &str) -> bool {
    let bare = name.split_once(':').map_or(name, |(_, bare)| bare);
    over.iter().any(|glob| matches_glob(glob, name) || matches_glob(glob, bare))
}

fn is_place(name: &str) -> bool {
    name.starts_with("param:") && name.rsplit([':', '.', '/']).next().is_some_and(|last| PLACES.contains(&last))
}

/// `text` with a star for its last number that is one of the `seeds`.
fn masked(text: &str, seeds: &[String]) -> Option<String> {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let places = seeds.iter().flat_map(|seed| text.match_indices(seed.as_str()));
    let is_whole = |&(at, seed): &(usize, &str)| {
        let (before, after) = (&text[..at], &text[at + seed.len()..]);
        let is_fraction = before.strip_suffix('.').is_some_and(|it| it.ends_with(is_digit))
            || after.strip_prefix('.').is_some_and(|it| it.starts_with(is_digit));
        // The number in `gpt2` is a part of a name.
        let word = &before[before.trim_end_matches(char::is_alphabetic).len()..];
        ["", "s", "seed", "run"].contains(&word.to_lowercase().as_str())
            && !(before.ends_with(is_digit) || after.starts_with(is_digit) || is_fraction)
    };
    let (at, seed) = places.filter(is_whole).max()?;
    Some(format!("{}*{}", &text[..at], &text[at + seed.len()..]))
}

/// Takes all out of the settings that may differ within a configuration. Returns the names of those that do differ.
pub fn remove_repetition(samples: &mut [RunSample], over: &[String]) -> Vec<String> {
    let mut removed: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut all_seeds = Vec::new();
    for sample in samples.iter_mut() {
        let goes = |name: &String, value: &mut String| is_seed(name, value) || is_place(name) || is_joined(over, name);
        let mut seeds = Vec::new();
        for (name, value) in sample.settings.extract_if(.., goes) {
            removed.entry(name.clone()).or_default().insert(value.clone());
            seeds.extend(is_seed(&name, &value).then(|| value.clone()));
            sample.repetition.extend((!is_place(&name)).then_some((name, value)));
        }
        all_seeds.push(seeds);
    }
    mask_seeds(samples, &all_seeds);
    for sample in samples {
        let own = if is_joined(over, COMMAND) { &mut sample.repetition } else { &mut sample.settings };
        own.insert(COMMAND.to_owned(), sample.words.join(" "));
    }
    removed.into_iter().filter(|(_, values)| values.len() > 1).map(|(name, _)| name).collect()
}

/// A text such as `runs/seed-2`, or a word of the command, follows the seed if it has its job's seed in every job.
fn mask_seeds(samples: &mut [RunSample], all_seeds: &[Vec<String>]) {
    fn texts(sample: &mut RunSample) -> impl Iterator<Item = (String, &mut String)> {
        let program = sample.words.iter().take(2).cloned().collect::<Vec<_>>().join(" ");
        let words = sample.words.iter_mut().enumerate().map(move |(at, word)| (format!("{at} {program}"), word));
        let texts =
            sample.settings.iter_mut().filter(|(name, it)| name.starts_with("param:") && it.parse::<f64>().is_err());
        words.chain(texts.map(|(name, value)| (name.clone(), value)))
    }
    let mut follows: BTreeMap<String, (bool, BTreeSet<&[String]>)> = BTreeMap::new();
    for (sample, seeds) in samples.iter_mut().zip(all_seeds).filter(|(_, seeds)| !seeds.is_empty()) {
        for (name, text) in texts(sample) {
            let (always, seen) = follows.entry(name).or_insert_with(|| (true, BTreeSet::new()));
            *always = *always && masked(text, seeds).is_some();
            seen.extend((seen.len() < 2).then_some(seeds.as_slice()));
        }
    }
    follows.retain(|_, (always, seen)| *always && seen.len() > 1);
    for (sample, seeds) in samples.iter_mut().zip(all_seeds).filter(|_| !follows.is_empty()) {
        for (_, text) in texts(sample).filter(|(name, _)| follows.contains_key(name)) {
            if let Some(masked) = masked(text, seeds) {
                *text = masked;
            }
        }
    }
}

/// The positions of the samples with equal settings. Both levels keep the order of the samples.
#[must_use]
pub fn partition(samples: &[RunSample]) -> Vec<Vec<usize>> {
    let mut groups: BTreeMap<&RunSettings, Vec<usize>> = BTreeMap::new();
    for (at, sample) in samples.iter().enumerate() {
        groups.entry(&sample.settings).or_default().push(at);
    }
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_unstable();
    groups
}

/// The runs that count for each configuration. `samples` are sorted by age, and of two with one seed the newer counts.
pub fn configurations(samples: &mut [RunSample], over: &[String]) -> Vec<Vec<usize>> {
    for group in partition(samples) {
        let mut indices = BTreeMap::new();
        let mut members = group.iter().filter_map(|&at| Some((&samples[at].repetition, samples[at].member?)));
        if members.all(|(repetition, index)| *indices.entry(repetition).or_insert(index) == index) {
            continue;
        }
        for at in group {
            let sample = &mut samples[at];
            let own = if is_joined(over, INDEX) { &mut sample.repetition } else { &mut sample.settings };
            own.extend(sample.member.map(|index| (INDEX.to_owned(), index.to_string())));
        }
    }
    let mut groups = partition(samples);
    for group in &mut groups {
        let newest = BTreeMap::from_iter(group.iter().map(|&at| (&samples[at].repetition, at)));
        let has_seed = |at: usize| samples[at].repetition.iter().any(|(name, value)| is_seed(name, value));
        group.retain(|&at| !has_seed(at) || newest[&samples[at].repetition] == at);
    }
    groups
}

/// The names that do not have one value in all `tables`. With `needs_two`, a missing value is no difference.
#[must_use]
pub fn differing<'a>(tables: &[&'a RunSettings], needs_two: bool) -> Vec<&'a String> {
    let mut seen: BTreeMap<&String, (&String, usize, bool)> = BTreeMap::new();
    for (name, value) in tables.iter().copied().flatten() {
        let (first, count, differs) = seen.entry(name).or_insert((value, 0, false));
        (*count, *differs) = (*count + 1, *differs || *first != value);
    }
    let is_different =
        |&(_, (_, count, differs)): &(_, (_, usize, bool))| differs || (!needs_two && count < tables.len());
    seen.into_iter().filter(is_different).map(|(name, _)| name).collect()
}

/// Reduces long tables, such as lists of packages, to their differences. Names that split the tables in the same way
/// become one, such as `package:torch (+3)`.
#[must_use]
pub fn reduced(tables: &[&RunSettings], over: &[String], needs_two: bool) -> Vec<RunSettings> {
    let mut by_split: BTreeMap<_, Vec<&String>> = BTreeMap::new();
    for name in differing(tables, needs_two) {
        let mut numbers = BTreeMap::new();
        let mut number = |value| {
            let next = numbers.len();
            *numbers.entry(value).or_insert(next)
        };
        let split: Vec<Option<usize>> = tables.iter().map(|table| table.get(name).map(&mut number)).collect();
        let stays_apart = is_joined(over, name) || numbers.keys().any(|value| is_seed(name, value));
        by_split.entry((stays_apart.then_some(name), split)).or_default().push(name);
    }
    let of_table = |table: &&RunSettings| {
        let entry = |names: &Vec<&String>| {
            let more = if names.len() > 1 { format!(" (+{})", names.len() - 1) } else { String::new() };
            Some((format!("{}{more}", names[0]), table.get(names[0])?.clone()))
        };
        by_split.values().filter_map(entry).collect()
    };
    tables.iter().map(of_table).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(text: &str) -> RunSettings {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (format!("param:{name}"), value.to_owned())).collect()
    }

    /// A run is a text with words of its command and with settings. `#2` is an index in an array.
    fn groups(runs: &[&str], over: &[&str]) -> Vec<Vec<usize>> {
        let sample = |run: &&str| RunSample {
            settings: settings(run),
            words: format!("python train.py {run}")
                .split(' ')
                .filter(|it| !it.contains(['=', '#']))
                .map(str::to_owned)
                .collect(),
            member: run.split_once('#').map(|(_, index)| index.parse().unwrap()),
            ..RunSample::default()
        };
        let mut samples = Vec::from_iter(runs.iter().map(sample));
        let over = Vec::from_iter(over.iter().map(|&glob| glob.to_owned()));
        remove_repetition(&mut samples, &over);
        configurations(&mut samples, &over)
    }

    #[test]
    fn only_seeds_and_what_follows_them_are_averaged() {
        assert_eq!(groups(&["a=1 seed=1", "a=2 seed=2", "a=1 seed=2"], &[]), [vec![0, 2], vec![1]]);
        assert_eq!(groups(&["1 1 seed=1", "1 2 seed=2", "2 1 seed=1", "2 2 seed=2"], &[]), [[0, 1], [2, 3]]);
        assert_eq!(groups(&["to=a0.1/s1 seed=1", "to=a0.1/s2 seed=2", "to=b/s2 seed=2"], &[]), [vec![0, 1], vec![2]]);
        assert_eq!(groups(&["net=v1 seed=1", "net=v2 seed=2", "net=v1 seed=3"], &[]), [vec![0, 2], vec![1]]);
        assert_eq!(groups(&["log_dir=a seed=1", "log_dir=b seed=2"], &[]), [[0, 1]]);
        assert_eq!(groups(&["net=gpt1 seed=1", "net=gpt2 seed=2"], &[]).len(), 2);
        assert_eq!(groups(&["use_seed=yes", "use_seed=no", "seeds=1", "seeds=2"], &[]).len(), 4);
        assert_eq!(groups(&["fold=1 seed=1", "fold=2 seed=1"], &[]).len(), 2);
        assert_eq!(groups(&["fold=1 seed=1", "fold=2 seed=1"], &["fold"]), [[0, 1]]);
    }

    #[test]
    fn a_seed_counts_once_and_every_run_without_one_counts() {
        assert_eq!(groups(&["seed=1", "seed=2", "seed=1"], &[]), [[1, 2]]);
        assert_eq!(groups(&["a=1", "a=1"], &[]), [[0, 1]]);
    }

    #[test]
    fn an_index_splits_unless_it_has_chosen_the_seed() {
        assert_eq!(groups(&["seed=7 #1", "seed=8 #2"], &[]), [[0, 1]]);
        assert_eq!(groups(&["seed=7 #1", "seed=7 #2"], &[]), [[0], [1]]);
        assert_eq!(groups(&["#1", "#2"], &["index"]), [[0, 1]]);
    }

    #[test]
    fn names_that_change_together_become_one() {
        let tables = ["a=1 b=1 c=1 d=0 seed=1", "a=2 b=2 c=1 d=0 seed=2", "a=2 b=2 d=0 seed=2"].map(settings);
        let names = |needs_two| Vec::from_iter(reduced(&tables.each_ref(), &[], needs_two).remove(0).into_keys());
        assert_eq!(names(false), ["param:a (+1)", "param:c", "param:seed"]);
        assert_eq!(names(true), ["param:a (+1)", "param:seed"]);
    }
}
