//! Adds the variables, the packages and the used files of experiments to their settings, as far as they differ. Most
//! experiments share these long lists, so each is read once.

use std::collections::{BTreeMap, BTreeSet};

use api::error::{ErrorBody, ErrorCode};
use api::job::columns;
use api::runtime_info::RuntimeInfo;
use daemon::{NodeError, NodeHandle};
use proto::experiment::configuration::{RunSample, RunSettings, differing, is_joined, partition, reduced};
use proto::experiment::used::used;
use proto::model::blob::FileKind;
use proto::{ContentId, Manifest};

use super::settings::{JobSources, add_value};
use crate::auth::rights;
use crate::error::ApiError;

const ABSENT: &str = "absent";

/// The different keys in the order of their first use, and the place of each given key among them.
fn distinct<K: Ord + Clone>(keys: impl Iterator<Item = K>) -> (Vec<K>, Vec<usize>) {
    let (mut places, mut all) = (BTreeMap::new(), Vec::new());
    let place = |key: K| {
        *places.entry(key).or_insert_with_key(|key| {
            all.push(key.clone());
            all.len() - 1
        })
    };
    let chosen = keys.map(place).collect();
    (all, chosen)
}

fn add_differences(samples: &mut [RunSample], tables: &[RunSettings], chosen: &[usize], over: &[String]) {
    let tables = reduced(&Vec::from_iter(tables), over, false);
    for (sample, &at) in samples.iter_mut().zip(chosen) {
        for (name, value) in &tables[at] {
            sample.settings.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
}

pub(super) async fn add_variables(
    node: &NodeHandle,
    samples: &mut [RunSample],
    sources: &[Vec<JobSources>],
    over: &[String],
) -> Result<(), ApiError> {
    let shells = sources.iter().flatten().filter_map(|job| job.spec.shell());
    let shells = BTreeMap::from_iter(shells.map(|shell| (&shell.id, shell)));
    let references = Vec::from_iter(shells.values().map(|&shell| shell.clone()));
    let values = crate::compared_variables::of_shells(node, &references, false).await?;
    let ids = |jobs: &'_ Vec<JobSources>| {
        BTreeSet::from_iter(jobs.iter().filter_map(|job| Some(job.spec.shell()?.id.clone())))
    };
    let (keys, chosen) = distinct(sources.iter().map(ids));
    let table = |ids: &BTreeSet<String>| {
        let mut table = RunSettings::new();
        for at in ids.iter().filter_map(|id| references.binary_search_by(|it| it.id.cmp(id)).ok()) {
            let Some(variables) = values.get(at) else {
                add_value(&mut table, "env:*".to_owned(), &format!("shell {}", at + 1));
                continue;
            };
            for (name, value) in variables {
                add_value(&mut table, name.replacen(' ', ":", 1), &columns::text(value));
            }
        }
        table
    };
    add_differences(samples, &Vec::from_iter(keys.iter().map(table)), &chosen, over);
    Ok(())
}

pub(super) fn add_packages(
    node: &NodeHandle,
    samples: &mut [RunSample],
    sources: &[Vec<JobSources>],
    over: &[String],
) -> Result<(), NodeError> {
    let lists = sources.iter().map(|jobs| Vec::from_iter(jobs.iter().map(|job| (job.runtime_info, &job.packages))));
    let (keys, chosen) = distinct(lists);
    let mut tables = Vec::new();
    for lists in keys {
        let mut table = RunSettings::new();
        for (content, recorded) in lists {
            let bytes = content.map(|content| node.inline(content)).transpose()?.flatten();
            let info: RuntimeInfo = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
            let python = Some(("python", info.python.as_str())).filter(|(_, version)| !version.is_empty());
            let packages = info.packages.iter().chain(recorded).map(|it| it.split_once("==").unwrap_or((it, "yes")));
            for (name, version) in packages.chain(python) {
                add_value(&mut table, format!("package:{name}"), version);
            }
        }
        tables.push(table);
    }
    add_differences(samples, &tables, &chosen, over);
    Ok(())
}

/// The submitted files of a job, and the paths among them that are private to another user.
async fn submitted(node: &NodeHandle, job: &JobSources) -> Result<(Manifest, BTreeSet<String>), ApiError> {
    let Some(bundle) = job.spec.bundle else { return Ok(Default::default()) };
    let files = node.replication().fetch_manifest(bundle.manifest).await.map_err(|error| {
        let message = format!("the code of job {} cannot be compared: {error}", job.computed_by);
        ErrorBody::new(ErrorCode::Unreachable, message, "leave that job out, or average over file:*")
    })?;
    let (hidden, may_see) =
        (rights::private::hidden(node, &job.spec.user, &files).await?, rights::foreign::may_see_bundle(&job.spec));
    let paths =
        files.files.iter().map(|file| &file.path).filter(|path| !may_see || hidden.contains(path)).cloned().collect();
    Ok((files, paths))
}

/// The bundle of each job, and the digest of what it has used.
fn use_of(jobs: &[JobSources]) -> Vec<(Option<ContentId>, Option<[u8; 16]>)> {
    jobs.iter().map(|job| (job.spec.bundle.map(|it| it.manifest), job.used.as_ref().map(|it| it.digest))).collect()
}

/// A table for each of these experiments, with all paths that any of them has used. A seed may choose which files a
/// run reads, so runs that have read other files of the same bundle get equal tables.
async fn file_tables(node: &NodeHandle, experiments: &[&Vec<JobSources>]) -> Result<Vec<RunSettings>, ApiError> {
    let (mut paths, mut private, mut lists) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for jobs in experiments {
        let mut own = Vec::new();
        for job in *jobs {
            let (files, hidden) = submitted(node, job).await?;
            paths.extend(used(&files, job.used.as_ref()).into_iter().map(|file| file.path.clone()));
            private.extend(hidden);
            own.push(files);
        }
        lists.push(own);
    }
    let table = |lists: &Vec<Manifest>| {
        let mut table = RunSettings::new();
        for (files, path) in lists.iter().flat_map(|list| paths.iter().map(move |path| (list, path))) {
            let value = match files.get(path).map(|file| &file.kind) {
                Some(FileKind::File { content, .. }) => content.to_string(),
                Some(FileKind::Link(target)) => target.clone(),
                _ => ABSENT.to_owned(),
            };
            let is_hidden = private.contains(path);
            add_value(&mut table, format!("file:{}", if is_hidden { "(private)" } else { path }), &value);
        }
        table
    };
    Ok(lists.iter().map(table).collect())
}

/// The other settings must be complete, because they say which runs are compared. Returns the names of the files that
/// differ, and that the user averages over.
pub(super) async fn add_files(
    node: &NodeHandle,
    samples: &mut [RunSample],
    sources: &[Vec<JobSources>],
    over: &[String],
) -> Result<Vec<String>, ApiError> {
    let bundles = BTreeSet::from_iter(sources.iter().flatten().map(|job| job.spec.bundle.map(|it| it.manifest)));
    if bundles.len() < 2 || over.iter().any(|glob| glob == "file:*") {
        return Ok(Vec::new());
    }
    let (mut tables, mut chosen, mut starts) = (Vec::new(), vec![0; samples.len()], BTreeMap::new());
    for group in partition(samples) {
        // Equal digests mean equal files, whatever else the bundles have.
        let key = |&at: &usize| {
            Vec::from_iter(
                use_of(&sources[at]).into_iter().map(|(bundle, used)| (bundle.filter(|_| used.is_none()), used)),
            )
        };
        let (mut keys, mut places) = distinct(group.iter().map(key));
        if keys.len() > 1 {
            (keys, places) = distinct(group.iter().map(|&at| use_of(&sources[at])));
        }
        if !starts.contains_key(&keys) {
            let examples = BTreeMap::from_iter(places.iter().zip(&group).map(|(place, &at)| (place, &sources[at])));
            starts.insert(keys.clone(), tables.len());
            tables.extend(file_tables(node, &Vec::from_iter(examples.into_values())).await?);
        }
        group.iter().zip(places).for_each(|(&at, place)| chosen[at] = starts[&keys] + place);
    }
    let joined = differing(&Vec::from_iter(&tables), true).into_iter().filter(|name| is_joined(over, name));
    let joined = Vec::from_iter(joined.cloned());
    for table in &mut tables {
        table.retain(|name, _| !is_joined(over, name));
    }
    let (tables, mut versions) = (reduced(&Vec::from_iter(&tables), &[], true), BTreeMap::<_, BTreeMap<_, _>>::new());
    for (sample, at) in samples.iter_mut().zip(chosen) {
        for (name, content) in &tables[at] {
            // A hash would tell nothing, and would be enough to get a private file.
            let known = versions.entry(name).or_default();
            let next = known.len() + 1;
            let shown =
                if content == ABSENT { content.clone() } else { format!("v{}", known.entry(content).or_insert(next)) };
            sample.settings.insert(name.clone(), shown);
        }
    }
    Ok(joined)
}
