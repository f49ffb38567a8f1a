//! The audit: who has changed what, when and from where, and who was refused.
//!
//! A request only adds to a short list in memory. Every two seconds, the lists are appended to pages, which are
//! documents. Each node has a ring of pages for each [`AuditKind`], so a flood of one kind cannot displace the others.

use std::cmp::Reverse;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::Done;
use api::error::ErrorBody;
use api::people::{AuditEntry, AuditPage, AuditQuery};
use axum::Json;
use axum::body::HttpBody as _;
use axum::response::Response;
use daemon::spawn::lock;
use daemon::{NodeError, NodeHandle, unix_ms};
use proto::history::event::Event;
use proto::people::TOKEN_PREFIX;
use proto::version::{from_text, to_text};
use proto::{Collection, NodeId};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::Api;
use crate::auth::blocking::blocking;
use crate::auth::rights::{Level, Rights};
use crate::error::{ApiResult, RefusalReason, ValidQuery};

const WRITE_EVERY: Duration = Duration::from_secs(2);
/// A page is full at this size. The last page is written again when entries are added, so it is small.
const PAGE_BYTES: usize = 4 << 10;
/// Number of pages of a ring. It holds about 4,000 entries.
const PAGES: u64 = 256;
/// Maximum length of each text of an entry, in bytes.
const TEXT_MAX: usize = 200;
const LIMIT: u32 = 100;
const LIMIT_MAX: u32 = 10_000;
/// Holds the entries that were not written when the node stopped.
const UNWRITTEN_FILE: &str = "audit-unwritten.json";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AuditKind {
    Rights,
    Submissions,
    Changes,
    Refusals,
}

impl AuditKind {
    const ALL: [Self; 4] = [Self::Rights, Self::Submissions, Self::Changes, Self::Refusals];

    fn of(entry: &AuditEntry) -> Self {
        let has = |parts: &[&str]| parts.iter().any(|part| entry.action.contains(part));
        let is_about_rights = has(&["/users", "/members", "/tokens", "/quota", "/recovery", "/invite", "/nodes"]);
        if !entry.refusal.is_empty() {
            Self::Refusals
        } else if entry.action == "POST /jobs" || has(&["/parts", "/runs"]) {
            Self::Submissions
        } else if is_about_rights && entry.status < 400 {
            Self::Rights
        } else {
            Self::Changes
        }
    }

    /// Number of entries in one write that name their object. As many again only count requests.
    fn detailed_max(self) -> usize {
        match self {
            Self::Rights => 1_000,
            Self::Changes => 50,
            Self::Submissions | Self::Refusals => 10,
        }
    }

    fn collection(self, node: NodeId) -> Collection<StoredPage> {
        Collection::json("audit").of(node).of(self as u8)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct StoredPage {
    number: u64,
    entries: Vec<AuditEntry>,
}

pub(crate) struct Audit {
    node: NodeHandle,
    unwritten: Mutex<[Vec<AuditEntry>; 4]>,
    added: Notify,
    /// The newest page of each kind, once it was read. Locked while entries move from memory to the log.
    last_pages: tokio::sync::Mutex<[Option<StoredPage>; 4]>,
}

crate::state::handler_argument!(Arc<Audit>);

/// Adds an entry to a list whose length is limited. It loses details if the list is long, but it is always counted.
fn add(list: &mut Vec<AuditEntry>, mut entry: AuditEntry, detailed_max: usize) {
    if list.len() >= detailed_max {
        (entry.target, entry.via, entry.what) = Default::default();
        entry.refusal = if entry.refusal.is_empty() { String::new() } else { "refused".to_owned() };
    }
    fn key(it: &AuditEntry) -> ([&String; 8], u16) {
        ([&it.target, &it.what, &it.action, &it.user, &it.via, &it.from, &it.project, &it.refusal], it.status)
    }
    if list.len() >= 2 * detailed_max && !list.iter().any(|known| key(known) == key(&entry)) {
        let AuditEntry { unix_ms, node, refusal, count, .. } = entry;
        entry = AuditEntry { unix_ms, node, refusal, count, action: "other requests".to_owned(), ..Default::default() };
    }
    match list.iter_mut().find(|known| key(known) == key(&entry)) {
        Some(known) => known.count += entry.count,
        None => list.push(entry),
    }
}

/// Appends entries to the newest page of a ring, and returns the events that write the changed pages.
fn append(page: &mut StoredPage, entries: &[AuditEntry], collection: &Collection<StoredPage>) -> Vec<Event> {
    let write = |page: &StoredPage| collection.put(page.number % PAGES, page);
    let (mut events, mut bytes) = (Vec::new(), to_text(&*page).len());
    for (index, entry) in entries.iter().enumerate() {
        if bytes >= PAGE_BYTES {
            events.extend((index > 0).then(|| write(page)));
            (*page, bytes) = (StoredPage { number: page.number.wrapping_add(1), entries: Vec::new() }, 0);
        }
        bytes += to_text(entry).len();
        page.entries.push(entry.clone());
    }
    events.push(write(page));
    events
}

impl Audit {
    pub(crate) fn new(node: NodeHandle) -> Arc<Self> {
        let path = node.home().dir().join(UNWRITTEN_FILE);
        let audit = Self { node, unwritten: Mutex::default(), added: Notify::new(), last_pages: Default::default() };
        if let Ok(text) = std::fs::read_to_string(&path) {
            from_text::<Vec<AuditEntry>>(&text).into_iter().flatten().for_each(|entry| audit.record(entry));
            let _ = std::fs::remove_file(path);
        }
        Arc::new(audit)
    }

    fn record(&self, entry: AuditEntry) {
        let kind = AuditKind::of(&entry);
        add(&mut lock(&self.unwritten)[kind as usize], entry, kind.detailed_max());
        self.added.notify_one();
    }

    /// Runs until the node shuts down. It does not wake up while nothing happens.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.added.notified().await;
            tokio::time::sleep(WRITE_EVERY).await;
            let mut last_pages = self.last_pages.lock().await;
            for kind in AuditKind::ALL {
                let entries = std::mem::take(&mut lock(&self.unwritten)[kind as usize]);
                if !entries.is_empty()
                    && let Err(error) = self.write(kind, &mut last_pages[kind as usize], &entries).await
                {
                    tracing::debug!(%error, "cannot write the audit yet");
                    entries.into_iter().for_each(|entry| self.record(entry));
                }
            }
        }
    }

    async fn write(
        &self,
        kind: AuditKind,
        last: &mut Option<StoredPage>,
        entries: &[AuditEntry],
    ) -> Result<(), NodeError> {
        let collection = kind.collection(self.node.me());
        let mut page = match last.take() {
            Some(page) => page,
            None => collection.values(&self.node)?.into_iter().max_by_key(|page| page.number).unwrap_or_default(),
        };
        self.node.write_all(append(&mut page, entries, &collection)).await?;
        *last = Some(page);
        Ok(())
    }

    /// Keeps the newest entries for the next start. The log is already closed when the server stops.
    pub(crate) fn close(&self) {
        let entries = lock(&self.unwritten).concat();
        let path = self.node.home().dir().join(UNWRITTEN_FILE);
        if !entries.is_empty()
            && let Err(error) = daemon::write_private(&path, to_text(&entries).as_bytes())
        {
            tracing::warn!(%error, "the newest entries of the audit are lost");
        }
    }
}

/// Notes the sentence of a response that is a [`Done`].
pub(crate) async fn note_done(rights: &Rights, response: Response) -> Response {
    if !response.status().is_success() || response.body().size_hint().exact().is_none_or(|len| len > PAGE_BYTES as u64)
    {
        return response;
    }
    let (head, body) = response.into_parts();
    // A body with a known length is in memory.
    let bytes = axum::body::to_bytes(body, PAGE_BYTES).await.unwrap_or_default();
    if let Ok(Done { action, done, .. }) = serde_json::from_slice(&bytes) {
        rights.noted().done = format!("{action}: {done}");
    }
    Response::from_parts(head, bytes.into())
}

/// A request that is being handled. It is recorded when this is dropped, so a client cannot avoid that by leaving.
pub(crate) struct Visit<'a> {
    audit: &'a Audit,
    from: &'a str,
    /// `None` until the caller is known.
    pub(crate) rights: Option<Arc<Rights>>,
    pub(crate) action: String,
    /// What its route does, in words.
    pub(crate) summary: &'static str,
    /// Whether the request is recorded even if it is not refused.
    pub(crate) is_change: bool,
    /// Whether the refusal of an unknown caller is recorded. Browsers and clients begin with a request without a secret.
    has_tried: bool,
    status: u16,
    refusal: String,
}

impl<'a> Visit<'a> {
    pub(crate) fn new(audit: &'a Audit, from: &'a str, action: String, has_tried: bool) -> Self {
        Self {
            audit,
            from,
            rights: None,
            action,
            summary: "",
            is_change: false,
            has_tried,
            status: 0,
            refusal: String::new(),
        }
    }

    pub(crate) fn end(mut self, response: &Response) {
        self.status = response.status().as_u16();
        self.refusal =
            response.extensions().get::<RefusalReason>().map(|refused| refused.0.clone()).unwrap_or_default();
    }

    fn is_recorded(&self) -> bool {
        let is_refused = !self.refusal.is_empty();
        match &self.rights {
            Some(rights) if rights.noted().is_preview => false,
            // Every client tries this shortcut first, and sends its files if it is refused.
            Some(_) if is_refused && self.action.ends_with("/imports") => false,
            Some(rights) if rights.noted().is_session => true,
            Some(rights) if rights.noted().is_lever => true,
            Some(rights) => {
                let is_guest = rights.actor.node_account.is_none() && !rights.via.starts_with("job ");
                // The change that sets up people is recorded, too.
                let is_on = || is_guest || self.audit.node.policy().is_ok_and(|policy| policy.is_set_up());
                (self.is_change || is_refused || rights.noted().change.is_some())
                    && (rights.policy.is_set_up() || is_on())
            }
            None => is_refused && self.has_tried && self.audit.node.policy().is_ok_and(|policy| policy.is_set_up()),
        }
    }
}

impl Drop for Visit<'_> {
    fn drop(&mut self) {
        if !self.is_recorded() {
            return;
        }
        // A user may have pasted a token in the place of a name.
        let short = |text: &str| {
            let text = text.split(TOKEN_PREFIX).next().unwrap_or_default();
            text[..text.floor_char_boundary(TEXT_MAX)].replace(char::is_control, " ")
        };
        let rights = self.rights.as_deref();
        let noted = rights.map(|rights| rights.noted().clone()).unwrap_or_default();
        let first_sentence = self.summary.split(". ").next().unwrap_or_default();
        let mut what = [first_sentence, &noted.target].join(": ").trim_matches([':', ' ']).to_owned();
        if !noted.done.is_empty() {
            what.clone_from(&noted.done);
        } else if self.status < 400 {
            what.extend(noted.effects.iter().map(|effect| format!("; {effect}")));
        }
        self.audit.record(AuditEntry {
            what: if self.summary.is_empty() { String::new() } else { short(&what) },
            unix_ms: unix_ms(),
            user: short(rights.map_or("", |rights| &rights.actor.user)),
            via: short(rights.map_or("", |rights| &rights.via)),
            node: short(self.audit.node.name()),
            from: self.from.to_owned(),
            action: short(noted.change.as_ref().unwrap_or(&self.action)),
            target: short(&noted.target),
            project: short(noted.refused_in.as_ref().filter(|_| self.status >= 400).unwrap_or(&noted.project)),
            status: self.status,
            refusal: short(&self.refusal),
            count: 1,
        });
    }
}

pub(crate) async fn list(
    api: Api,
    audit: Arc<Audit>,
    rights: Arc<Rights>,
    ValidQuery(query): ValidQuery<AuditQuery>,
) -> ApiResult<AuditPage> {
    if query.limit > LIMIT_MAX {
        return Err(
            ErrorBody::bad_input(format!("a page has at most {LIMIT_MAX} entries"), "use a smaller limit").into()
        );
    }
    let (node, limit) = (api.node, if query.limit == 0 { LIMIT } else { query.limit } as usize);
    node.replication().catch_up().await?;
    let _turn = audit.last_pages.lock().await;
    let mut entries = lock(&audit.unwritten).concat();
    blocking(move || {
        let (is_admin, now) = (rights.is_admin(), unix_ms());
        let is_shown = |entry: &AuditEntry| {
            let is_own =
                entry.user == rights.actor.user && rights.actor.project.iter().all(|only| *only == entry.project);
            let is_managed =
                || rights.policy.closed.contains(&entry.project) && rights.has(&entry.project, Level::Admin);
            matches(&query, entry, now) && (is_admin || is_own || is_managed())
        };
        entries.retain(is_shown);
        for (id, _) in node.nodes()? {
            for kind in AuditKind::ALL {
                let all = kind.collection(id).values(&node)?.into_iter().flat_map(|page| page.entries);
                entries.extend(all.filter(is_shown));
            }
            entries.sort_by_key(|entry| Reverse(entry.unix_ms));
            entries.truncate(limit);
        }
        Ok::<_, NodeError>(Json(AuditPage { entries, is_on: rights.policy.is_set_up() }))
    })
    .await
}

fn matches(query: &AuditQuery, entry: &AuditEntry, now: u64) -> bool {
    let fits = |wanted: &str, value: &str| wanted.is_empty() || wanted == value;
    fits(&query.user, &entry.user)
        && fits(&query.project, &entry.project)
        && fits(&query.node, &entry.node)
        && [&entry.action, &entry.target, &entry.what].iter().any(|text| text.contains(&query.action))
        && !(query.refused && entry.refusal.is_empty())
        && (query.within_s == 0 || now.saturating_sub(entry.unix_ms) / 1_000 < query.within_s)
        && (query.before_unix_ms == 0 || entry.unix_ms < query.before_unix_ms)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn entry(user: usize, target: usize) -> AuditEntry {
        let (user, target) = (format!("user {user}"), format!("job {target}"));
        AuditEntry { user, target, action: "POST /jobs".to_owned(), status: 200, count: 1, ..AuditEntry::default() }
    }

    #[test]
    fn a_flood_of_requests_is_counted_in_a_few_entries() {
        for (users, expected) in [(1, 11), (1_000, 21)] {
            let mut list = Vec::new();
            (0..10_000).for_each(|number| add(&mut list, entry(number % users, number), 10));
            assert_eq!((list.len(), list.iter().map(|entry| entry.count).sum::<u64>()), (expected, 10_000));
            assert_eq!(list[0], entry(0, 0));
        }
    }

    #[test]
    fn a_ring_keeps_the_newest_entries_without_a_gap() {
        let (mut page, mut stored) = (StoredPage::default(), BTreeMap::new());
        let entries: Vec<AuditEntry> = (0..9_000).map(|number| entry(0, number)).collect();
        for event in entries.chunks(50).flat_map(|some| append(&mut page, some, &Collection::json("ring"))) {
            let Event::DocumentWritten { document, body: Some(text) } = event else { panic!("{event:?}") };
            assert!(text.len() < 2 * PAGE_BYTES);
            stored.insert(document.name, from_text::<StoredPage>(&text).unwrap());
        }
        assert_eq!(stored.len() as u64, PAGES);
        let mut pages: Vec<StoredPage> = stored.into_values().collect();
        pages.sort_by_key(|page| page.number);
        let kept: Vec<AuditEntry> = pages.into_iter().flat_map(|page| page.entries).collect();
        assert!(kept.len() > 4_000 && entries.ends_with(&kept));
    }
}
