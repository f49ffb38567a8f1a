//! Lets the kernel report which entries of a directory a job has touched, so that nobody must look at the others.
//!
//! Each directory has a watch for its names. Each entry also has a watch of its own, which ends with its first event.
//! That event is mostly the opening of the entry, because writes to mapped memory and changes of flags have none. The
//! watch of a directory alone would also miss what is done through a hard link in another place.
//!
//! A tree that cannot be watched counts as touched everywhere. That is slower, and gives the same result.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::{CStr, OsStr};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex};

use proto::model::blob::{os_path, path_text};
use proto::{Manifest, ManifestFile};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

use crate::threads::lock;

const LIMIT_FILE: &str = "/proc/sys/fs/inotify/max_user_watches";
/// The programs of jobs and users share that limit with the node, which takes only this part of it.
const LIMIT_PART: usize = 3;
/// A tree with more touched paths is looked at as a whole.
const PATHS_MAX: usize = 100_000;

/// What has happened to a path. The second includes the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Touch {
    /// The entry was opened, or its attributes were changed. This says nothing about the entries of a directory.
    Used,
    /// The name was created, removed or renamed, so all below it may be new.
    Replaced,
}

/// The paths of a tree that may have changed. The top of the tree has the empty path.
#[derive(Clone, Debug, Default)]
pub struct TouchedPaths(BTreeMap<String, Touch>);

impl TouchedPaths {
    pub(super) fn everything() -> Self {
        Self(BTreeMap::from([(String::new(), Touch::Replaced)]))
    }

    /// Whether nothing is known about `path` and all below it.
    pub(super) fn is_replaced(&self, path: &str) -> bool {
        let above = path.match_indices('/').map(|(at, _)| &path[..at]);
        above.chain(["", path]).any(|part| self.0.get(part) == Some(&Touch::Replaced))
    }

    /// Whether the directory `dir` may have a changed entry, at any depth.
    #[must_use]
    pub fn leads_into(&self, dir: &str) -> bool {
        self.is_replaced(dir) || self.below(dir).next().is_some()
    }

    /// The names in the directory `dir` that are touched, or lead to a touched path. `None` means all names.
    pub(super) fn names_in(&self, dir: &str) -> Option<BTreeSet<&str>> {
        if self.is_replaced(dir) {
            return None;
        }
        Some(self.below(dir).filter_map(|rest| rest.split('/').next()).collect())
    }

    /// The replaced paths that lie in no other one.
    pub(super) fn replaced(&self) -> impl Iterator<Item = &str> {
        let is_topmost = |path: &&str| path.is_empty() || !self.is_replaced(parent(path));
        self.0.iter().filter(|(_, touch)| **touch == Touch::Replaced).map(|(path, _)| path.as_str()).filter(is_topmost)
    }

    /// The entries of `files` that may have changed, in their order.
    #[must_use]
    pub fn among<'a>(&self, files: &'a Manifest) -> Vec<&'a ManifestFile> {
        if self.is_replaced("") {
            return files.files.iter().collect();
        }
        let mut touched: Vec<&ManifestFile> = self.0.keys().filter_map(|path| files.get(path)).collect();
        touched.extend(self.replaced().flat_map(|path| files.below(path)));
        touched.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        touched.dedup();
        touched
    }

    /// The touched paths below `dir`, relative to it.
    fn below(&self, dir: &str) -> impl Iterator<Item = &str> {
        let start = joined(dir, "");
        let paths = self.0.range(start.clone()..).map(|(path, _)| path);
        paths.map_while(move |path| path.strip_prefix(&start)).filter(|rest| !rest.is_empty())
    }

    pub(super) fn add(&mut self, path: String, touch: Touch) {
        let known = self.0.entry(path).or_insert(touch);
        *known = touch.max(*known);
        if self.0.len() > PATHS_MAX {
            *self = Self::everything();
        }
    }
}

pub(super) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

pub(super) fn joined(dir: &str, name: &str) -> String {
    if dir.is_empty() { name.to_owned() } else { [dir, "/", name].concat() }
}

/// The watches of all trees of a store. A user can have only about a hundred queues, so the trees share theirs.
#[derive(Clone, Default)]
pub(super) struct Watches(Arc<Mutex<WatchTable>>);

#[derive(Default)]
struct WatchTable {
    /// `None` before the first tree, and after events were lost.
    queues: Option<EventQueues>,
    /// A tree that is missing here counts as touched everywhere.
    trees: HashMap<u64, TouchedPaths>,
    last_tree: u64,
}

struct EventQueues {
    names: EventQueue,
    uses: EventQueue,
    watches_max: usize,
}

struct EventQueue {
    file: OwnedFd,
    is_for_names: bool,
    /// The tree and the path of each watch.
    watched: HashMap<i32, (u64, Box<str>)>,
}

/// The watches of one tree. They follow its entries when the tree is moved.
pub(super) struct TreeWatch {
    all: Watches,
    tree: u64,
    /// The device and the inode of the top. No event says that a job has put another directory in its place.
    top: (u64, u64),
}

impl Watches {
    /// Begins a watch for the tree at `root`, whose entries must then be added. `None` if there is no room for them.
    pub(super) fn begin(&self, root: &Path, entries: usize) -> Option<TreeWatch> {
        let mut table = lock(&self.0);
        table.read_events();
        if table.queues.is_none() {
            let opened = EventQueues::open().inspect_err(|error| tracing::debug!(%error, "cannot watch directories"));
            table.queues = opened.ok();
        }
        table.queues.as_ref().filter(|queues| queues.len() + entries <= queues.watches_max)?;
        let top = identity(root)?;
        table.last_tree += 1;
        let tree = table.last_tree;
        table.trees.insert(tree, TouchedPaths::default());
        Some(TreeWatch { all: self.clone(), tree, top })
    }

    /// As on a machine whose watches are used up.
    #[cfg(test)]
    pub(super) fn leave_no_room(&self) {
        lock(&self.0).queues = Some(EventQueues { watches_max: 0, ..EventQueues::open().unwrap() });
    }

    /// Call this from time to time, because the kernel keeps only some thousand events.
    pub(super) fn read_events(&self) {
        lock(&self.0).read_events();
    }
}

impl TreeWatch {
    /// What was touched since the last [`Self::take`], if the tree is at `root` now. `None` if the watch has failed.
    pub(super) fn touched(&self, root: &Path) -> Option<TouchedPaths> {
        self.with_touched(root, |touched| touched.clone())
    }

    /// Like [`Self::touched`], and forgets these paths. Those that still exist must be added again.
    pub(super) fn take(&self, root: &Path) -> Option<TouchedPaths> {
        self.with_touched(root, std::mem::take)
    }

    fn with_touched<T>(&self, root: &Path, get: impl FnOnce(&mut TouchedPaths) -> T) -> Option<T> {
        identity(root).filter(|top| *top == self.top)?;
        let mut table = lock(&self.all.0);
        table.read_events();
        table.trees.get_mut(&self.tree).map(get)
    }

    /// Reports all changes of the names in the directory `path`.
    pub(super) fn add_names(&self, root: &Path, path: &str) {
        let events = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::ONLYDIR;
        self.add(root, path, events, |queues| &mut queues.names);
    }

    /// Forgets that these entries were used, and reports the next use of each. For a directory, the use of one of its
    /// entries counts too.
    pub(super) fn renew_uses(&self, root: &Path, paths: &BTreeSet<String>) {
        self.with_touched(root, |touched| {
            touched.0.retain(|path, touch| *touch != Touch::Used || !paths.contains(path))
        });
        let events = WatchFlags::OPEN | WatchFlags::ATTRIB | WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE;
        for path in paths {
            self.add(root, path, events | WatchFlags::ONESHOT, |queues| &mut queues.uses);
        }
    }

    fn add(
        &self,
        root: &Path,
        path: &str,
        events: WatchFlags,
        queue: impl FnOnce(&mut EventQueues) -> &mut EventQueue,
    ) {
        let WatchTable { queues, trees, .. } = &mut *lock(&self.all.0);
        let Some(queues) = queues.as_mut().filter(|_| trees.contains_key(&self.tree)) else { return };
        let has_room = queues.len() < queues.watches_max;
        let queue = queue(queues);
        let add = || inotify::add_watch(&queue.file, root.join(os_path(path)), events | WatchFlags::DONT_FOLLOW);
        match if has_room { add() } else { Err(Errno::NOSPC) } {
            Ok(watch) => drop(queue.watched.insert(watch, (self.tree, path.into()))),
            // The watch of its directory reports it if it comes back.
            Err(Errno::NOENT) => {}
            Err(error) => {
                tracing::debug!(%error, path, "cannot watch the directory of a job");
                trees.remove(&self.tree);
            }
        }
    }
}

impl Drop for TreeWatch {
    fn drop(&mut self) {
        let WatchTable { queues, trees, .. } = &mut *lock(&self.all.0);
        trees.remove(&self.tree);
        // The removal of the files would otherwise fill the queues at once, and other trees would lose their events.
        for queue in queues.iter_mut().flat_map(|queues| [&mut queues.names, &mut queues.uses]) {
            let own: Vec<i32> = queue.watched.extract_if(|_, (tree, _)| *tree == self.tree).map(|it| it.0).collect();
            for watches in own.chunks(1_024) {
                for &watch in watches {
                    // The watch may have ended by itself.
                    let _ = inotify::remove_watch(&queue.file, watch);
                }
                if queue.read(trees).is_err() {
                    trees.clear();
                }
            }
        }
    }
}

impl WatchTable {
    fn read_events(&mut self) {
        let Some(queues) = &mut self.queues else { return };
        if let Err(error) = queues.names.read(&mut self.trees).and_then(|()| queues.uses.read(&mut self.trees)) {
            tracing::debug!(%error, "the directories of jobs will be looked at as a whole");
            self.queues = None;
            self.trees.clear();
        }
    }
}

impl EventQueues {
    fn open() -> io::Result<Self> {
        let limit: usize = std::fs::read_to_string(LIMIT_FILE)?.trim().parse().map_err(io::Error::other)?;
        Ok(Self { names: EventQueue::open(true)?, uses: EventQueue::open(false)?, watches_max: limit / LIMIT_PART })
    }

    fn len(&self) -> usize {
        self.names.watched.len() + self.uses.watched.len()
    }
}

impl EventQueue {
    fn open(is_for_names: bool) -> io::Result<Self> {
        let file = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        Ok(Self { file, is_for_names, watched: HashMap::new() })
    }

    /// Adds the waiting events to their trees. After an error, some are lost.
    fn read(&mut self, trees: &mut HashMap<u64, TouchedPaths>) -> io::Result<()> {
        let mut buffer = [MaybeUninit::uninit(); 8 << 10];
        let mut events = inotify::Reader::new(&self.file, &mut buffer);
        loop {
            let event = match events.next() {
                Ok(event) if event.events().contains(ReadFlags::QUEUE_OVERFLOW) => {
                    return Err(io::Error::other("more entries were touched than the kernel could report"));
                }
                Ok(event) => event,
                Err(Errno::AGAIN) => return Ok(()),
                Err(error) => return Err(error.into()),
            };
            let Some((tree, path)) = self.watched.get(&event.wd()) else { continue };
            let of_name = ReadFlags::CREATE | ReadFlags::DELETE | ReadFlags::MOVED_FROM | ReadFlags::MOVED_TO;
            if let Some(touched) = trees.get_mut(tree) {
                match event.file_name().filter(|_| event.events().intersects(of_name)) {
                    Some(name) => touched.add(joined(path, &name_text(name)), Touch::Replaced),
                    None => touched.add(path.to_string(), Touch::Used),
                }
            }
            if event.events().contains(ReadFlags::IGNORED)
                && let Some((tree, path)) = self.watched.remove(&event.wd())
                && self.is_for_names
                && path.is_empty()
            {
                // A new top may get the inode of the removed one.
                trees.remove(&tree);
            }
        }
    }
}

fn name_text(name: &CStr) -> String {
    path_text(Path::new(OsStr::from_bytes(name.to_bytes())))
}

pub(super) fn identity(path: &Path) -> Option<(u64, u64)> {
    path.symlink_metadata().ok().map(|meta| (meta.dev(), meta.ino()))
}
