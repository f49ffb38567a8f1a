//! Averages the trials of a sweep that differ only in their seeds, so that a lucky seed does not choose the parameters.

use std::collections::BTreeMap;

use crate::model::sweep::space::Params;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SeedMean {
    /// It is not finite if one of the seeds has diverged.
    pub value: f64,
    pub trials: u32,
}

#[must_use]
pub fn is_seed_name(name: &str) -> bool {
    let name = name.to_lowercase();
    ["seed", "random_state", "seed_everything"].iter().any(|end| name.ends_with(end))
}

pub(crate) fn is_seed(name: &str, value: &str) -> bool {
    value.parse::<i128>().is_ok() && is_seed_name(name)
}

fn has_seed(params: &Params) -> bool {
    params.iter().any(|(name, value)| is_seed(name, &value.to_string()))
}

/// The mean for each of the `completed` trials that shares all parameters except seeds with another one.
pub fn means(completed: impl IntoIterator<Item = (u32, Params, f64)>) -> BTreeMap<u32, SeedMean> {
    let mut groups: BTreeMap<String, Vec<(u32, f64)>> = BTreeMap::new();
    for (number, mut params, value) in completed.into_iter().filter(|(_, params, _)| has_seed(params)) {
        params.retain(|name, value| !is_seed(name, &value.to_string()));
        groups.entry(serde_json::json!(params).to_string()).or_default().push((number, value));
    }
    let mut means = BTreeMap::new();
    for mut group in groups.into_values().filter(|group| group.len() > 1) {
        // The sum must not depend on the order in which the trials were read.
        group.sort_by_key(|(number, _)| *number);
        let trials = u32::try_from(group.len()).unwrap_or(u32::MAX);
        let mean = SeedMean { value: group.iter().map(|(_, value)| value).sum::<f64>() / f64::from(trials), trials };
        means.extend(group.into_iter().map(|(number, _)| (number, mean)));
    }
    means
}
