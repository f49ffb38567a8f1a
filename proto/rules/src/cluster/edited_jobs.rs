//! What the edits of users mean for the jobs in the view: which are on hold, and which attempts must end.

use proto::cluster::edits::JobResources;
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::capacity::Requirement;
use proto::model::id::{AttemptId, GroupId, JobId};

use crate::cluster::view::View;

impl View {
    pub(crate) fn is_on_hold(&self, job: JobId) -> bool {
        let live = self.groups.get(&job.group).filter(|_| !is_injected(InjectedBug::IgnoreHold));
        live.is_some_and(|live| live.record.is_on_hold(live.jobs.get(&job.member)))
    }

    pub(crate) fn is_requeued(&self, attempt: AttemptId) -> bool {
        let live = self.groups.get(&attempt.job.group);
        live.is_some_and(|live| live.record.is_requeued(live.jobs.get(&attempt.job.member), attempt))
    }

    /// Whether an attempt of `group` with this requirement has resources that a user has replaced. An offer can be newer
    /// than this view, so unknown resources are not outdated.
    pub(crate) fn is_outdated(&self, group: GroupId, required: &Requirement) -> bool {
        self.groups.get(&group).and_then(|live| live.record.resource_history()).is_some_and(|history| {
            let own = JobResources::of(required);
            own != history.present && history.earlier.iter().any(|(_, earlier)| *earlier == own)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{ME, array, attempt, edit, finished, group, member, spec, stamp_at, submitted, view};
    use proto::Ending;
    use proto::cluster::edits::{JobEdit, is_reserved_tag, renaming, requeue_events};
    use proto::history::event::AttemptFinished;
    use proto::history::event::Mark;
    use proto::history::record::{AttemptRecord, Record, RecordKey, apply_event};
    use proto::model::id::Member;

    #[test]
    fn the_later_edit_of_an_array_or_of_its_job_wins() {
        let mut view = view(&[]);
        submitted(&mut view, group(7), array(3), 1, ME);
        let state = |view: &View| {
            let live = &view.groups[&group(7)];
            let timeout = |index| live.record.edited_timeout_s(live.jobs.get(&Member::Index(index)));
            [1, 2].map(|index| (view.is_on_hold(member(7, index)), timeout(index)))
        };
        let whole = JobId::only(group(7));
        for (time, (job, change, expected)) in (1..).zip([
            (member(7, 1), JobEdit::Hold(true), [(true, None), (false, None)]),
            (whole, JobEdit::Timeout(60), [(true, Some(60)), (false, Some(60))]),
            (member(7, 2), JobEdit::Timeout(0), [(true, Some(60)), (false, Some(0))]),
            (whole, JobEdit::Hold(true), [(true, Some(60)), (true, Some(0))]),
            (whole, JobEdit::Hold(false), [(false, Some(60)), (false, Some(0))]),
            (whole, JobEdit::Timeout(5), [(false, Some(5)), (false, Some(5))]),
            (member(7, 2), JobEdit::Hold(true), [(false, Some(5)), (true, Some(5))]),
        ]) {
            edit(&mut view, job, change, time);
            assert_eq!(state(&view), expected, "{change:?} of {job}");
        }
        assert_eq!(view.spec(group(7)).map(|spec| spec.timeout_s), Some(5));
    }

    #[test]
    fn putting_a_job_first_changes_the_rules_of_its_queue() {
        let mut view = view(&[]);
        submitted(&mut view, group(7), array(3), 1, ME);
        let before = view.groups[&group(7)].record.queue_rules();
        for (time, is_first) in [(1, true), (2, false)] {
            edit(&mut view, JobId::only(group(7)), JobEdit::First(is_first), time);
            let record = &view.groups[&group(7)].record;
            assert_eq!((record.is_first(), record.queue_rules() != before), (is_first, is_first));
        }
    }

    #[test]
    fn a_requeue_concerns_only_the_attempts_that_it_names() {
        let mut view = view(&[]);
        submitted(&mut view, group(7), array(3), 1, ME);
        let attempt = |index, number| AttemptId { job: member(7, index), epoch: 1, number };
        for event in requeue_events(member(7, 2), &[attempt(2, 1)]) {
            proto::history::record::apply_event(crate::test_support::stamp_at(1), &event, &mut view);
        }
        let asked = [attempt(2, 1), attempt(2, 1).of_rank(1), attempt(2, 2), attempt(2, 11), attempt(1, 1)];
        assert_eq!(asked.map(|attempt| view.is_requeued(attempt)), [true, true, false, false, false]);
    }

    #[test]
    fn a_new_name_replaces_that_of_the_submission() {
        let mut view = view(&[]);
        submitted(&mut view, group(7), array(3), 1, ME);
        let mut record = view.groups[&group(7)].record.clone();
        let Mark::Tagged { key, value } = renaming("baseline") else { panic!("a name is a tag") };
        assert!(is_reserved_tag(&key));
        record.marks.tags.insert(key, (crate::test_support::stamp_at(2), Some(value)));
        record.apply_edits();
        assert_eq!(record.submitted.unwrap().spec.name, "baseline");
    }

    #[test]
    fn an_edit_replaces_the_limit_of_the_submission() {
        let (mut view, mut spec) = (view(&[]), array(9));
        spec.edit_options(|options| options.array_limit = Some(4));
        submitted(&mut view, group(7), spec, 1, ME);
        assert_eq!(view.groups[&group(7)].record.array_limit(), Some(4));
        for (time, jobs, expected) in [(2, 1, Some(1)), (1, 7, Some(1)), (3, 0, None)] {
            edit(&mut view, JobId::only(group(7)), JobEdit::ArrayLimit(jobs), time);
            assert_eq!(view.groups[&group(7)].record.array_limit(), expected);
        }
    }

    /// A job that was submitted with 1 CPU, and got these numbers of CPUs at these times.
    fn changed(changes: &[(u64, u32)]) -> View {
        let mut view = view(&[]);
        submitted(&mut view, group(7), spec(1_000), 1, ME);
        for &(unix_ms, cpus) in changes {
            let resources = JobResources::of(&spec(cpus * 1_000).requirement);
            let event = resources.event(unix_ms, group(7), &view.groups[&group(7)].record);
            apply_event(stamp_at(unix_ms), &event, &mut view);
        }
        view
    }

    #[test]
    fn a_changed_job_counts_with_its_new_resources() {
        let mut view = changed(&[(10, 3)]);
        let mut record = view.groups[&group(7)].record.clone();
        record.tally.running = 1;
        view.on_record(&RecordKey::Group(group(7)), Record::Group(record.clone()));
        assert_eq!((view.ledger.users["ada"].cpu_milli, view.ledger.users["ada"].queued), (3_000, 0));
        (record.tally.running, record.tally.completed) = (0, 1);
        view.on_record(&RecordKey::Group(group(7)), Record::Group(record));
        assert!(view.ledger.users.is_empty());
    }

    #[test]
    fn the_code_of_the_packages_outlasts_a_change_and_outdates_no_attempt() {
        let (mut view, code) = (changed(&[(10, 2)]), proto::model::gpus::GpuNeeds::read("13.0").unwrap());
        let rules = view.groups[&group(7)].record.queue_rules();
        apply_event(stamp_at(20), &proto::cluster::edits::gpu_needs_event(group(7), &code), &mut view);
        assert_ne!(view.groups[&group(7)].record.queue_rules(), rules);
        let before = view.spec(group(7)).unwrap().requirement.clone();
        assert!(!view.is_outdated(group(7), &before) && !view.is_outdated(group(7), &spec(2_000).requirement));
        let event = JobResources::of(&spec(3_000).requirement).event(30, group(7), &view.groups[&group(7)].record);
        apply_event(stamp_at(30), &event, &mut view);
        assert!(view.is_outdated(group(7), &before));
        assert_eq!(view.spec(group(7)).unwrap().requirement.gpu_needs(), Some(code));
    }

    #[test]
    fn only_replaced_resources_are_outdated() {
        let outdated = |changes: &[(u64, u32)]| {
            [1, 2, 3].map(|cpus| changed(changes).is_outdated(group(7), &spec(cpus * 1_000).requirement))
        };
        assert_eq!(outdated(&[]), [false, false, false]);
        assert_eq!(outdated(&[(10, 2)]), [true, false, false]);
        assert_eq!(outdated(&[(10, 2), (20, 1)]), [false, true, false]);
    }

    #[test]
    fn an_earlier_attempt_keeps_the_resources_of_its_time() {
        let view = changed(&[(100, 2), (200, 3)]);
        let cpus = |(started_unix_ms, ended_unix_ms)| {
            let end = AttemptFinished { started_unix_ms, ended_unix_ms, ..finished(attempt(7, 1, 1), Ending::Stopped) };
            let ran = AttemptRecord { finished: Some(Box::new(end)), ..AttemptRecord::default() };
            view.groups[&group(7)].record.spec_during(view.spec(group(7)).unwrap(), &ran).requirement.cpu_milli
        };
        assert_eq!([(10, 105), (95, 190), (210, 300)].map(cpus), [1_000, 2_000, 3_000]);
    }
}
