//! Reports batches of entries as durable in the order of their tickets, even if the disk finishes them in another
//! order.
//!
//! A batch that failed, for example on a full disk, is committed again later. Later batches may have succeeded in the
//! meantime. When the core gets a report for one batch, it assumes that all earlier ones are durable too. Therefore a
//! batch is only reported when this is true. The event loop owns one [`CommitQueue`]. It gives the batches to the store
//! and reports the results back.

use std::collections::VecDeque;

use proto::history::entry::VerifiedEntry;
use proto::history::event::Event;
use proto::history::log::StoreTicket;

/// No more entries are added to a batch that changes this number of records. Until a batch is complete, sled blocks all
/// readers and keeps about 6 KiB for each record. A limit in bytes is not enough: an outcome has less than 10 bytes.
pub(crate) const BATCH_RECORDS: usize = 2_000;
/// Maximum number of batches that the store processes at the same time. It is smaller than the store's queue, so the
/// event loop never waits for the disk. The store commits all queued batches with one sync.
const IN_FLIGHT_MAX: usize = super::QUEUE_MAX / 2;
/// Maximum size of waiting entries in bytes. Above it, the node accepts no more entries from other nodes, which send
/// them again later.
const BACKLOG_MAX_BYTES: usize = 64 << 20;

/// Batches that were not reported as durable yet, in the order of their tickets.
#[derive(Debug, Default)]
pub struct CommitQueue {
    /// The first of these batches is never durable.
    batches: VecDeque<Batch>,
    /// The last batch before `batches`. It is durable.
    durable: Option<StoreTicket>,
    in_flight: usize,
    /// Whether a batch has failed. No more batches are handed out until [`Self::retry`].
    has_failed: bool,
    backlog_bytes: usize,
}

#[derive(Debug)]
struct Batch {
    ticket: StoreTicket,
    state: BatchState,
}

#[derive(Debug)]
enum BatchState {
    Waiting(Vec<VerifiedEntry>),
    /// The store has a copy of these entries. They are kept for another attempt.
    InFlight(Vec<VerifiedEntry>),
    Durable,
}

impl CommitQueue {
    /// Adds a batch. Tickets must be in ascending order. A large batch is split into parts with the same ticket.
    /// Their results must be reported in the order in which they were handed out.
    pub fn push(&mut self, ticket: StoreTicket, entries: Vec<VerifiedEntry>) {
        self.backlog_bytes += bytes_of(&entries);
        let (mut part, mut records) = (Vec::new(), 0);
        for entry in entries {
            if records >= BATCH_RECORDS {
                self.batches.push_back(Batch { ticket, state: BatchState::Waiting(std::mem::take(&mut part)) });
                records = 0;
            }
            records += changed_records(&entry);
            part.push(entry);
        }
        self.batches.push_back(Batch { ticket, state: BatchState::Waiting(part) });
    }

    /// Returns the next batch for the store. Returns `None` if there is none, if the store already has enough, or after
    /// a failure. Failed batches are returned again in their order, so an entry never overtakes another one of the same
    /// log.
    pub fn next_batch(&mut self) -> Option<(StoreTicket, Vec<VerifiedEntry>)> {
        if self.has_failed || self.in_flight >= IN_FLIGHT_MAX {
            return None;
        }
        self.take_waiting()
    }

    /// Like [`Self::next_batch`], but ignores failures and limits. Used immediately before the store is closed.
    pub fn take_waiting(&mut self) -> Option<(StoreTicket, Vec<VerifiedEntry>)> {
        let batch = self.batches.iter_mut().find(|batch| matches!(batch.state, BatchState::Waiting(_)))?;
        let BatchState::Waiting(entries) = &mut batch.state else { return None };
        let entries = std::mem::take(entries);
        batch.state = BatchState::InFlight(entries.clone());
        self.in_flight += 1;
        Some((batch.ticket, entries))
    }

    /// Records that the batch is durable. Returns its entries.
    pub fn on_success(&mut self, ticket: StoreTicket) -> Vec<VerifiedEntry> {
        let Some((_, entries)) = self.take_in_flight(ticket) else { return Vec::new() };
        self.backlog_bytes = self.backlog_bytes.saturating_sub(bytes_of(&entries));
        while self.batches.front().is_some_and(|batch| matches!(batch.state, BatchState::Durable)) {
            let ticket = self.batches.pop_front().map(|batch| batch.ticket);
            let is_last_part = ticket != self.batches.front().map(|next| next.ticket);
            if is_last_part {
                self.durable = ticket;
            }
        }
        entries
    }

    /// Records that the store rejected the batch. It is committed again after [`Self::retry`]. Returns whether this is
    /// the first failure since then. The other failures are consequences of the first.
    pub fn on_failure(&mut self, ticket: StoreTicket) -> bool {
        if let Some((at, entries)) = self.take_in_flight(ticket) {
            self.batches[at].state = BatchState::Waiting(entries);
        }
        !std::mem::replace(&mut self.has_failed, true)
    }

    /// Marks a batch as durable. Returns its index and entries, or `None` if the store does not have it.
    fn take_in_flight(&mut self, ticket: StoreTicket) -> Option<(usize, Vec<VerifiedEntry>)> {
        let is_wanted = |batch: &Batch| batch.ticket == ticket && matches!(batch.state, BatchState::InFlight(_));
        let at = self.batches.iter().position(is_wanted)?;
        let batch = &mut self.batches[at];
        let BatchState::InFlight(entries) = &mut batch.state else { return None };
        let entries = std::mem::take(entries);
        batch.state = BatchState::Durable;
        self.in_flight -= 1;
        Some((at, entries))
    }

    /// Whether the store has a batch.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.in_flight > 0
    }

    /// Whether a batch failed and the store has finished all others. Then the caller should call [`Self::retry`] after
    /// a pause.
    #[must_use]
    pub fn wants_retry(&self) -> bool {
        self.has_failed && self.in_flight == 0
    }

    /// Allows batches to be handed out again, starting with the failed ones.
    pub fn retry(&mut self) {
        self.has_failed &= self.in_flight > 0;
    }

    /// The last batch that is durable together with all earlier ones. `None` if the first one is not durable.
    #[must_use]
    pub fn durable(&self) -> Option<StoreTicket> {
        self.durable
    }

    /// Whether too many entries wait for the disk to accept more from other nodes.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.backlog_bytes > BACKLOG_MAX_BYTES
    }
}

/// Estimates the number of records that an entry changes.
pub(crate) fn changed_records(entry: &VerifiedEntry) -> usize {
    entry.events().iter().map(|event| if let Event::Outcomes { jobs, .. } = event { jobs.len() } else { 1 }).sum()
}

fn bytes_of(entries: &[VerifiedEntry]) -> usize {
    entries.iter().map(|entry| entry.signed().bytes.len()).sum()
}
