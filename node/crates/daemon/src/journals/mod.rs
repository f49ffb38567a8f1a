//! Journals: named lists of text entries that all nodes serve in one order. They are stored as documents, one for each
//! append. `chain.rs` has the rules, `ordering.rs` appends, and this file reads and deletes.

mod chain;
pub(crate) mod ordering;

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};

use api::journal::JournalPage;
use proto::Collection;
use proto::history::event::Event;

use chain::{Batches, Chain, Header};

use crate::changes::BATCHES;
use crate::context::Context;
use crate::error::{NodeError, blocking};
use crate::peer_messages::payloads::Cursor;

/// The collection with a document for each journal. Its text is the user who created the journal.
const JOURNAL_NAMES: Collection<String> = Collection::plain("journals");
/// Number of journals that stay in memory while no request uses them.
const IDLE_MAX: usize = 16;
/// A page ends with the batch that reaches this size.
const PAGE_BYTES: usize = 1 << 20;
/// Number of batches that one write deletes.
const DELETIONS_AT_ONCE: usize = 200;

/// The journals of the cluster, as this node serves them.
pub struct Journals {
    context: Arc<Context>,
    memory: OpenJournals,
}

/// The journals that this node has in memory, the most recently used first.
#[derive(Default)]
struct OpenJournals(Mutex<VecDeque<OpenJournal>>);

impl OpenJournals {
    fn open(&self, name: &str) -> OpenJournal {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = open.iter().position(|journal| journal.name == name).and_then(|place| open.remove(place));
        let journal =
            known.unwrap_or_else(|| OpenJournal(Arc::new(Journal { name: name.to_owned(), ..Journal::default() })));
        open.push_front(journal.clone());
        // A journal in use must stay, because a second copy would have a second lock.
        let mut idle = 0;
        open.retain(|other| {
            let is_used = Arc::strong_count(&other.0) > 1;
            idle += usize::from(!is_used);
            is_used || idle <= IDLE_MAX
        });
        journal
    }
}

#[derive(Default)]
struct Journal {
    name: String,
    chain: Mutex<Chain>,
    /// Held during an append. The value says whether this node has compared the journal with that of its peers.
    ordering: tokio::sync::Mutex<bool>,
}

#[derive(Clone)]
struct OpenJournal(Arc<Journal>);

impl Deref for OpenJournal {
    type Target = Journal;

    fn deref(&self) -> &Journal {
        &self.0
    }
}

impl OpenJournal {
    /// Updates the chain from the store and calls `look` with it, on a thread that may block.
    async fn inspect<T: Send + 'static>(
        &self,
        context: &Arc<Context>,
        look: impl FnOnce(&Chain) -> Result<T, NodeError> + Send + 'static,
    ) -> Result<T, NodeError> {
        let (journal, context) = (self.clone(), context.clone());
        blocking(move || {
            let mut chain = journal.chain.lock().unwrap_or_else(PoisonError::into_inner);
            chain.update(&StoredBatches { context: &context, name: &journal.name })?;
            look(&chain)
        })
        .await
    }
}

struct StoredBatches<'a> {
    context: &'a Context,
    name: &'a str,
}

impl Batches for StoredBatches<'_> {
    type Error = NodeError;

    fn at(&self, depth: usize) -> Result<Vec<(u128, Header)>, NodeError> {
        let documents = level(self.name, depth).all(&self.context.store)?;
        let parse = |(id, text): &(String, String)| Some((u128::from_str_radix(id, 16).ok()?, Header::parse(text)?));
        Ok(documents.iter().filter_map(parse).collect())
    }
}

/// The collection of the batches that have `depth` batches before them. It has several only if the journal has forked.
fn level(journal: &str, depth: usize) -> Collection<String> {
    BATCHES.of(depth).of(journal)
}

/// The width is fixed, so that names are ordered like ids.
fn batch_name(id: u128) -> String {
    format!("{id:032x}")
}

fn page(context: &Context, name: &str, chain: &Chain, after: Cursor) -> Result<JournalPage, NodeError> {
    let diverged = JournalPage { diverged: true, ..JournalPage::default() };
    if !chain.contains(after) {
        return Ok(diverged);
    }
    let (mut entries, mut end, mut bytes) = (Vec::new(), after, 0);
    for cursor in chain.after(after) {
        let Some(text) = level(name, cursor.length - 1).get(&context.store, batch_name(cursor.last))? else {
            return Ok(diverged);
        };
        entries.extend(text.split('\n').skip(1).map(ToOwned::to_owned));
        (end, bytes) = (cursor, bytes + text.len());
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    let (has_more, last_writer) = (end.length < chain.end().length, chain.last().map(|last| last.writer.to_string()));
    Ok(JournalPage { entries, cursor: end.to_string(), has_more, last_writer, ..JournalPage::default() })
}

/// The documents of all branches, the deepest first, and then that of the name. A deletion that is interrupted thus
/// leaves a shorter journal, which can be deleted again.
fn deletions(context: &Context, name: &str) -> Result<Vec<Event>, NodeError> {
    let mut events = vec![JOURNAL_NAMES.delete(name)];
    for depth in 0..usize::MAX {
        let of_level = level(name, depth).clear(&context.store)?;
        if of_level.is_empty() {
            break;
        }
        events.extend(of_level);
    }
    events.reverse();
    Ok(events)
}

impl Journals {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, memory: OpenJournals::default() }
    }

    /// The name and the creator of each journal.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn list(&self) -> Result<Vec<(String, String)>, NodeError> {
        Ok(JOURNAL_NAMES.all(&self.context.store)?)
    }

    /// The next entries after `after` that this node has.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn read_journal(&self, name: &str, after: Cursor) -> Result<JournalPage, NodeError> {
        let journal = self.memory.open(name);
        let (context, name) = (self.context.clone(), name.to_owned());
        journal.inspect(&self.context, move |chain| page(&context, &name, chain, after)).await
    }

    /// Deletes a journal on all nodes. Its name can be used again.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn delete_journal(&self, name: &str) -> Result<(), NodeError> {
        let journal = self.memory.open(name);
        let _no_appends = journal.ordering.lock().await;
        let (context, name) = (self.context.clone(), name.to_owned());
        for some in blocking(move || deletions(&context, &name)).await?.chunks(DELETIONS_AT_ONCE) {
            self.context.event_loop.write_all(some.to_vec()).await?;
        }
        Ok(())
    }
}
