//! Hands log entries to the store, and repeats commits that have failed.

use std::time::Duration;

use futures::FutureExt as _;
use proto::history::entry::VerifiedEntry;
use proto::history::log::StoreTicket;
use rules::Input;
use rules::cluster::problem::{JOURNAL_FACT, StopReason};

use super::LoopActor;
use crate::spawn;
use crate::task_report::TaskReport;
use store::{Committed, StoreError};

/// Time until a failed commit is tried again. A common reason for failures is a full disk.
const COMMIT_RETRY: Duration = Duration::from_secs(2);

impl LoopActor {
    /// Hands batches of entries to the store, as many as it accepts now.
    pub(super) fn commit_waiting(&mut self) {
        while let Some((ticket, entries)) = self.state.commits.next_batch() {
            self.commit(ticket, entries);
        }
    }

    fn commit(&mut self, ticket: StoreTicket, entries: Vec<VerifiedEntry>) {
        let queued = self.context.store.commit_with(entries, self.report_commit(ticket));
        // This never has to wait, because `CommitQueue` hands out fewer batches than the store's queue can hold.
        // `unconstrained` prevents that tokio interrupts it to let other tasks run.
        let error = match tokio::task::unconstrained(queued).now_or_never() {
            Some(Ok(())) => return,
            Some(Err(error)) => error,
            None => StoreError::Closed,
        };
        let _ = self.reports.0.send(TaskReport::Stored { ticket, result: Err(error) });
    }

    /// A function that reports to the loop how a commit ended.
    pub(super) fn report_commit(
        &self,
        ticket: StoreTicket,
    ) -> impl FnOnce(Result<Committed, StoreError>) + Send + 'static + use<> {
        let reports = self.reports.0.clone();
        move |result| {
            let _ = reports.send(TaskReport::Stored { ticket, result });
        }
    }

    /// Lets all members know while commits fail.
    fn report_journal(&mut self, error: Option<&StoreError>) {
        let was_failing = std::mem::replace(&mut self.state.problems.is_journal_failing, error.is_some());
        if was_failing != error.is_some() {
            let report =
                error.map(|error| format!("it cannot write its journal ({error}); check its disk (df, dmesg)"));
            self.machine.set_facts([(JOURNAL_FACT, report)]);
        }
    }

    pub(super) fn on_stored(&mut self, ticket: StoreTicket, result: Result<Committed, StoreError>) {
        self.end_standstill();
        self.report_journal(result.as_ref().err());
        match result {
            Ok(mut committed) => {
                self.state.commits.on_success(ticket);
                self.note_changes(&committed.changed);
                for (_, record) in &mut committed.changed {
                    // A sweep learns from the objective of a reused trial.
                    if let proto::history::record::Record::Job(job) = record {
                        let _ = crate::records::add_lent(&self.context.store, job);
                    }
                }
                // Changed records are reported as soon as they change. The ticket stays before the first batch that
                // failed.
                let ticket = self.state.commits.durable().unwrap_or(StoreTicket(0));
                self.state.inputs.push(Input::Stored { ticket, changed: committed.changed });
            }
            Err(error) => {
                if self.state.commits.on_failure(ticket) {
                    self.notice(format!("cannot write the journal: {error}"));
                    tracing::error!(%error, "cannot write the journal; it is tried again in two seconds");
                }
                // Unlike a full disk, this does not pass. Other nodes take over only from a node that is gone.
                if self.state.closing.is_none() && crate::files_disk::is_read_only(self.context.home.dir()) {
                    tracing::error!("the disk has become read-only, so this node shuts down; repair the file system");
                    self.begin_shutdown(StopReason::ReadOnlyDisk, false, tokio::sync::oneshot::channel().0);
                } else if self.state.closing.is_none() && self.context.blobs.has_broken_promise() {
                    tracing::error!("a sync has failed, so this node shuts down; check the disk, and start it again");
                    self.begin_shutdown(StopReason::FailedSync, false, tokio::sync::oneshot::channel().0);
                }
            }
        }
        if self.state.commits.wants_retry() {
            let reports = self.reports.0.clone();
            spawn::task(async move {
                tokio::time::sleep(COMMIT_RETRY).await;
                let _ = reports.send(TaskReport::RetryCommits);
            });
        }
        self.commit_waiting();
    }
}
