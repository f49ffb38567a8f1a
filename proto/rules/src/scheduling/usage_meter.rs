//! Counts what the running jobs of this node's groups use, and adds it to the node's document of past usage. It also deletes
//! the documents of removed nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::model::id::GroupId;
use proto::model::time::Now;
use proto::model::time::{Timestamp, millis};
use proto::people::{Key, PEOPLE, cost};

use crate::cluster::duty::{Duty, Nodes};
use crate::cluster::view::View;
use crate::effects::outbox::Out;

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// After a longer gap, the node was suspended, and knows nothing of that time.
const GAP_MAX: Duration = Duration::from_secs(10);
/// The document is written this often in a half-life, but at least every [`WRITE_EVERY_MAX`] while jobs run.
const WRITES_PER_HALF_LIFE: u32 = 400;
const WRITE_EVERY_MAX: Duration = Duration::from_mins(15);
/// The document of a removed node counts for this many half-lives. Less than a thousandth of it is left then.
const KEPT_HALF_LIVES: u32 = 10;

#[derive(Debug, Default)]
pub(crate) struct UsageMeter {
    sampled_at: Timestamp,
    /// Cost multiplied by milliseconds, by user, since the first sample that is not written yet.
    recent: BTreeMap<String, u64>,
    since: Timestamp,
    clean_at: Timestamp,
}

impl UsageMeter {
    /// `active` are the groups of this coordinator that may have running jobs.
    pub(crate) fn on_tick(&mut self, now: Now, active: impl Iterator<Item = GroupId>, view: &View, out: &mut Out) {
        if self.clean_at <= now.at {
            self.clean_at = now.at + WRITE_EVERY_MAX;
            delete_outdated(now, view, out);
        }
        let half_life = view.policy.queue.half_life();
        if now.at < self.sampled_at + SAMPLE_EVERY || half_life.is_zero() {
            return;
        }
        let passed_ms = millis((now.at - std::mem::replace(&mut self.sampled_at, now.at)).min(GAP_MAX));
        if self.recent.is_empty() {
            self.since = now.at;
        }
        for (spec, live) in active.filter_map(|group| view.spec(group).zip(view.groups.get(&group))) {
            let ranks = u64::from(live.record.tally.running) * u64::from(spec.node_count().min.max(1));
            let used = ranks.saturating_mul(cost(&spec.requirement).into()).saturating_mul(passed_ms);
            if used > 0 && !spec.requirement.is_preemptible() {
                let sum = self.recent.entry(spec.user.clone()).or_default();
                *sum = sum.saturating_add(used);
            }
        }
        if self.since + (half_life / WRITES_PER_HALF_LIFE).clamp(SAMPLE_EVERY, WRITE_EVERY_MAX) <= now.at {
            let node = view.me.to_string();
            let before = view.policy.usage_by_node.get(&node).cloned().unwrap_or_default();
            let usage = before.with(now.unix_ms, half_life, std::mem::take(&mut self.recent));
            out.events.push(PEOPLE.put(Key::Usage(&node).name(), &proto::model::codec::to_text(&usage)));
        }
    }
}

/// One node deletes the documents that nobody writes any more, and that no longer count.
fn delete_outdated(now: Now, view: &View, out: &mut Out) {
    let kept_ms = millis(view.policy.queue.half_life().saturating_mul(KEPT_HALF_LIVES));
    let is_responsible =
        || Nodes { me: view.me, all: &view.nodes }.responsible(b"usage", Duty::Cleanup) == Some(view.me);
    for (node, usage) in &view.policy.usage_by_node {
        let is_removed = || node.parse().is_ok_and(|node| !view.nodes.contains_key(&node));
        if usage.at_unix_ms.saturating_add(kept_ms) <= now.unix_ms && is_removed() && is_responsible() {
            out.events.push(PEOPLE.delete(Key::Usage(node).name()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{ME, TWO, at, did, edit_group, group, spec, submitted, view};
    use proto::history::event::Event;

    #[test]
    fn running_jobs_reach_the_share_through_a_document_and_an_idle_node_writes_none() {
        let mut view = view(&[]);
        view.policy.apply(&Key::QueueSettings.name(), Some(r#"{"half_life_s":4000}"#));
        submitted(&mut view, group(1), spec(1_000), 1, ME);
        let mut meter = UsageMeter::default();
        let mut writes = [0, 0];
        for second in 1..=8_000 {
            let is_running = second <= 4_000;
            edit_group(&mut view, group(1), |record| record.tally.running = if is_running { 4 } else { 0 });
            for event in did(|out| meter.on_tick(at(second * 1_000), [group(1)].into_iter(), &view, out)).events {
                let Event::DocumentWritten { document, body } = event else { panic!("{event:?}") };
                view.policy.apply(&document.name, body.as_deref());
                writes[usize::from(!is_running)] += 1;
            }
        }
        assert_eq!(writes, [363, 1]);
        // Four CPUs for one half-life count as two, and as one after another half-life.
        let past = view.policy.past_usage(at(8_000_000).unix_ms, "ada");
        assert!((995..=1_005).contains(&past), "{past}");
    }

    #[test]
    fn the_document_of_a_removed_node_is_deleted_when_it_no_longer_counts() {
        let mut view = view(&[]);
        view.policy.apply(&Key::QueueSettings.name(), Some(r#"{"half_life_s":1000}"#));
        let usage = format!(r#"{{"at_unix_ms":{},"users":{{"ada":5000}}}}"#, at(0).unix_ms);
        let [own, removed] = [ME, TWO].map(|node| Key::Usage(&node.to_string()).name());
        [&own, &removed].iter().for_each(|name| view.policy.apply(name, Some(&usage)));
        let mut meter = UsageMeter::default();
        let mut events = |second: u64| did(|out| meter.on_tick(at(second * 1_000), [].into_iter(), &view, out)).events;
        assert_eq!(events(9_000), []);
        assert_eq!(events(10_000), [PEOPLE.delete(&removed)]);
    }
}
