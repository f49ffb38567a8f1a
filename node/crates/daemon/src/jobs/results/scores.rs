//! The curves that the evaluations of its checkpoints add to a training.

use std::collections::BTreeMap;

use metrics::{Page, Point, PointRange, PointSelection};
use proto::experiment::evaluation::{ScorePoint, curves};
use proto::{JobId, Member};

use crate::error::NodeError;
use crate::jobs::Jobs;

/// Maximum number of jobs that resume each other.
const CHAIN_MAX: usize = 200;

/// They include the scores of the jobs that it resumes.
pub(super) fn of_job(jobs: &Jobs, job: JobId) -> Result<BTreeMap<String, Vec<ScorePoint>>, NodeError> {
    let (mut scores, mut next, mut owner) = (Vec::new(), Some(job), None);
    for _ in 0..CHAIN_MAX {
        let Some(id) = next.filter(|id| id.member == Member::Only) else { break };
        let Some(group) = jobs.group(id.group)?.filter(|group| !group.marks.deleted) else { break };
        let Some(spec) = group.submitted.as_ref().map(|submitted| &submitted.spec) else { break };
        let this = (spec.user.clone(), spec.project.clone());
        if *owner.get_or_insert_with(|| this.clone()) != this {
            break;
        }
        scores.splice(..0, group.marks.scores());
        next = spec.options.resume.as_ref().map(|resume| resume.job);
    }
    if scores.is_empty() {
        return Ok(BTreeMap::new());
    }
    let record = jobs.job(job)?.unwrap_or_default();
    Ok(curves(&scores, record.counted().and_then(|(_, attempt)| Some(&attempt.tracked.as_ref()?.summary))))
}

pub(super) fn cut(all: &[ScorePoint], cut: PointSelection) -> Page {
    let later = all.iter().skip(usize::try_from(cut.after).unwrap_or(usize::MAX));
    page(later.take(if cut.every { cut.points as usize } else { usize::MAX }), all.len())
}

pub(super) fn range(all: &[ScorePoint], range: PointRange) -> Page {
    let position = |point: &ScorePoint| if range.by_time { point.at_unix_ms.cast_signed() } else { point.step };
    let inside = Vec::from_iter(all.iter().filter(|point| (range.from..=range.to).contains(&position(point))));
    page(inside.iter().copied(), inside.len())
}

fn page<'a>(points: impl Iterator<Item = &'a ScorePoint>, count: usize) -> Page {
    let points = points.map(|&ScorePoint { step, at_unix_ms, value }| Point { step, at_unix_ms, value }).collect();
    Page { points, texts: BTreeMap::new(), count: count as u64 }
}
