//! Compares the environment of a rerun with that of the job which it repeats.

use std::collections::{BTreeMap, BTreeSet};

use api::runtime_info::RuntimeInfo;
use api::submit::Choices;
use exec::environment::{Environment, packages, versions_in};

use crate::jobs::LocalAttempt;
use crate::jobs::attempt::layout::note_in_log;

pub(super) struct FirstRun {
    python: String,
    versions: BTreeMap<String, String>,
}

impl FirstRun {
    /// `None` if the job is no rerun, or the record is gone.
    pub(super) fn of(run: &LocalAttempt) -> Option<Self> {
        let content = Choices::of(&run.spec.env).first_run?.parse().ok();
        let bytes = content.and_then(|content| run.context.store.inline(content).ok()?);
        let Some(info) = bytes.and_then(|bytes| serde_json::from_slice::<RuntimeInfo>(&bytes).ok()) else {
            note_in_log(run, "warning: the packages of the first run are not on record, so these may differ");
            return None;
        };
        Some(Self { versions: versions_in(&info.packages), python: info.python })
    }

    pub(super) fn pins(&self) -> Vec<String> {
        self.versions.iter().map(|(name, version)| format!("{name}=={version}")).collect()
    }

    /// Whether the packages that both have are of the same versions.
    pub(super) fn agrees_with(&self, built: &Environment) -> bool {
        let now = versions_in(&packages::packages(&built.root));
        now.iter().all(|(name, version)| self.versions.get(name).is_none_or(|first| first == version))
    }

    /// The line that names the differences. What a layered environment lacks may be below it.
    pub(super) fn warning(&self, built: &Environment, is_layered: bool) -> Option<String> {
        let (mut first, mut now) = (self.versions.clone(), versions_in(&packages::packages(&built.root)));
        first.retain(|name, _| !is_layered || now.contains_key(name));
        first.insert("python".to_owned(), self.python.clone());
        now.insert("python".to_owned(), packages::python_version(&built.root));
        let describe = |name: &String| {
            let [first, now] = [&first, &now].map(|versions| versions.get(name).map_or("absent", String::as_str));
            (first != now).then(|| format!("{name} was {first} and is {now}"))
        };
        let names: BTreeSet<_> = first.keys().chain(now.keys()).collect();
        let list = names.into_iter().filter_map(describe).collect::<Vec<_>>().join(", ");
        (!list.is_empty()).then(|| format!("warning: the packages differ from those of the first run: {list}"))
    }
}
