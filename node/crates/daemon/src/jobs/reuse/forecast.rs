//! Says for a dry run which jobs would reuse a result. It makes the search of a real submission, and submits nothing.

use std::sync::Arc;

use api::forecast::{Forecast, ForecastAction};
use proto::reuse::ReuseStage;
use proto::sweep::trial::TrialResult;
use proto::sweep::{Definition, TrialRecord, spelling};
use proto::{GroupId, GroupSpec, JobId, Member};

use super::keys::{Foreseen, GroupKeys, NoKey};
use super::search::{Finding, ResultSearch};
use crate::error::NodeError;
use crate::jobs::Jobs;
use crate::jobs::prepare::steps::Source;

/// Maximum number of jobs of one group that are looked up.
const LOOKED_UP_MAX: usize = 1_000;

impl Jobs {
    /// The forecast for each named group. A group comes after those that it needs.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn forecast(
        self: &Arc<Self>,
        groups: &[(String, GroupId, GroupSpec)],
    ) -> Result<Vec<Forecast>, NodeError> {
        let (mut foreseen, mut all) = (Foreseen::new(), Vec::<Forecast>::new());
        for (name, group, spec) in groups {
            let mut line = Forecast { name: name.clone(), jobs: spec.len(), ..Forecast::default() };
            let earlier =
                |it: &proto::model::job::Dependency| groups.iter().zip(&all).find(|(other, _)| other.1 == it.on.group);
            let status = |it: &proto::model::job::Dependency| Some((*it, earlier(it)?.1.action.expected_status()));
            let gate = proto::dependency::gate(&spec.after.iter().filter_map(status).collect::<Vec<_>>());
            let open = spec.after.iter().filter_map(earlier).filter(|it| it.1.action != ForecastAction::Reuse);
            let (open, mut source) = (open.map(|it| it.1.name.as_str()).collect::<Vec<_>>().join(", "), None);
            (line.action, line.reason) = match GroupKeys::read(self, (*group, spec), self.context.me, &foreseen).await {
                _ if matches!(gate, proto::dependency::Gate::Never(_)) => {
                    (ForecastAction::Skip, "it needs another end of an earlier step".to_owned())
                }
                Err(NoKey::Skipped(why)) => (ForecastAction::Skip, why),
                _ if spec.options.cache.is_none() => (ForecastAction::Run, "it does not use the cache".to_owned()),
                Err(NoKey::Never(why)) => (ForecastAction::Run, why),
                Err(NoKey::NotYet) => (ForecastAction::Unknown, format!("it depends on the results of {open}")),
                Ok(_) if Definition::of(spec).is_some_and(|sweep| sweep.needs_plans()) => {
                    (ForecastAction::Unknown, "its parameters depend on the results of its trials".to_owned())
                }
                Ok(keys) => {
                    look_up(self, (*group, &keys), &mut line.reused_from, source.insert(Source::default())).await?
                }
            };
            let source = source.filter(|_| line.action == ForecastAction::Reuse).map(|it| as_input(spec, it));
            foreseen.insert(*group, (Arc::new(spec.clone()), source));
            all.push(line);
        }
        Ok(all)
    }
}

/// Adds the results that the jobs of a group would reuse to `ids` and `found`.
async fn look_up(
    jobs: &Arc<Jobs>,
    (group, keys): (GroupId, &GroupKeys<'_>),
    ids: &mut Vec<String>,
    found: &mut Source,
) -> Result<(ForecastAction, String), NodeError> {
    let (mut search, mut misses) = (ResultSearch::begin(jobs, keys).await?, Vec::new());
    let members: Vec<Member> = keys.spec.members().take(LOOKED_UP_MAX).collect();
    for member in members {
        match search.find(JobId { group, member }, &keys.of(member, None)).await? {
            Finding::Result(origin, record) => {
                ids.push(origin.to_string());
                found.jobs.push((member, *record));
            }
            Finding::Nothing { twins, why } => misses.push(match twins.iter().find(|it| it.1 == ReuseStage::Runs) {
                Some((twin, _)) => (ForecastAction::Wait, format!("the equal job {twin} has not ended")),
                None => (ForecastAction::Run, why),
            }),
        }
    }
    Ok(misses.into_iter().min_by_key(|it| it.0 != ForecastAction::Run).unwrap_or_else(|| match &ids[..] {
        [origin] => (ForecastAction::Reuse, format!("job {origin} is equal")),
        all if all.len() as u64 == keys.spec.len() => (ForecastAction::Reuse, "each job has an equal one".to_owned()),
        _ => (ForecastAction::Unknown, format!("only its first {LOOKED_UP_MAX} jobs were looked up")),
    }))
}

/// Later steps get only the best trial of a sweep.
fn as_input(spec: &GroupSpec, mut source: Source) -> Source {
    let Some(sweep) = Definition::of(spec) else { return source };
    let ranked = std::mem::take(&mut source.jobs).into_iter().filter_map(|(_, record)| {
        let result = TrialResult::of(&sweep, &record);
        Some((sweep.rank(result.state, &TrialRecord::default(), result.objective?.0)?, result.params?, record))
    });
    if let Some((_, params, record)) = ranked.min_by_key(|it| it.0) {
        (source.jobs, source.params) = (vec![(Member::Only, record)], Some(spelling::json(&sweep.space.nest(&params))));
    }
    source
}
