//! Lets a large file cross the link to a site only once. [`proto::Capacity::site`] says which nodes belong together.
//!
//! All nodes of a site choose the same one of them for a file. That node fetches it from outside, and the others fetch
//! it from each other. If anything fails, each node fetches the file by itself.

use std::cmp::Reverse;
use std::io;
use std::time::Duration;

use proto::view::NodeView;
use proto::{ContentId, NodeId};

use super::{BlobLink, Opener};
use crate::peer_messages::{read_message, write_message};
use blobs::{FetchProgress, Wanted, fetch};
use net::{BulkProtocol, BulkStream};

/// Minimum size of a large file in bytes. Smaller ones are not worth the additional round trips.
const LARGE_MIN: u64 = 1 << 20;
/// Maximum number of files in a request. The largest ones are chosen.
const FILES_MAX: usize = 4_096;
/// Maximum time to wait for the node that fetches from outside. The wait also ends with the connection to it.
const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// The files with their sizes, and whether nobody waits for them. The response says whether they have arrived.
type ImportRequest = (Vec<(ContentId, u64)>, bool);

impl BlobLink {
    /// Fetches the large files of `missing` from this site. Files that it lacks are brought in by one of its nodes.
    pub(super) async fn fetch_in_site(
        &self,
        missing: &[Wanted],
        opener: &Opener<'_>,
        progress: &(impl Fn(FetchProgress) + Send + Sync),
    ) {
        let mut large: Vec<_> = missing.iter().filter_map(|wanted| Some((wanted.id, wanted.size?))).collect();
        large.retain(|&(_, size)| size >= LARGE_MIN);
        large.sort_unstable_by_key(|&(id, size)| (Reverse(size), id));
        large.truncate(FILES_MAX);
        let Some(&(largest, _)) = large.first() else { return };
        let mut site = self.site().await;
        site.sort_by_cached_key(|node| *blake3::keyed_hash(&largest.0, &node.0).as_bytes());
        let importer = site.first().copied().filter(|&node| node != self.net.local());
        site.retain(|&node| node != self.net.local());
        let wanted = as_wanted(&large);
        if site.is_empty() || fetch(&self.blobs, &wanted, &site, opener, progress).await.is_ok() {
            return;
        }
        let Some(importer) = importer else { return };
        let imported = tokio::time::timeout(WAIT_MAX, self.ask_to_import(importer, large)).await;
        if imported == Ok(Some(true)) {
            // The caller fetches what is still missing.
            let _ = fetch(&self.blobs, &wanted, &site, opener, progress).await;
        }
    }

    /// Fetches files for another node of the site.
    pub(crate) async fn serve_import(&self, mut stream: BulkStream) -> io::Result<()> {
        let (files, is_background): ImportRequest = read_message(&mut stream).await?;
        let providers = self.event_loop.providers().await.unwrap_or_default();
        let (link, wanted) = (if is_background { self.in_background() } else { self.clone() }, as_wanted(&files));
        let has_arrived = fetch(&link.blobs, &wanted, &providers, &link.opener(&wanted), |_| {}).await.is_ok();
        write_message(&mut stream, &has_arrived).await
    }

    async fn ask_to_import(&self, importer: NodeId, files: Vec<(ContentId, u64)>) -> Option<bool> {
        let mut stream = self.net.open_bulk(importer, BulkProtocol::Import).await.ok()?;
        let request: ImportRequest = (files, self.is_background);
        write_message(&mut stream, &request).await.ok()?;
        read_message(&mut stream).await.ok()
    }

    /// This node and the directly connected ones of its site. A relay may be on the other side of the slow link.
    async fn site(&self) -> Vec<NodeId> {
        let Ok(view) = self.event_loop.view().await else { return Vec::new() };
        let own = view.nodes.get(&view.me).and_then(|seen| seen.capacity.site());
        let is_near = |node: NodeId, seen: &NodeView| seen.connected && self.net.remote_addr(node).is_some();
        let site = view.nodes.iter().filter(|(_, seen)| own.is_some() && seen.capacity.site() == own);
        site.filter(|&(&node, seen)| node == view.me || is_near(node, seen)).map(|(&node, _)| node).collect()
    }
}

fn as_wanted(files: &[(ContentId, u64)]) -> Vec<Wanted> {
    files.iter().map(|&(id, size)| Wanted { id, size: Some(size) }).collect()
}
