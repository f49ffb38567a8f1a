//! What a job has found out about the files that it was submitted with. If all its observations give the same answers
//! for other files, the job would do the same with those.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::directory::times::{FileTimes, without_times};
use crate::model::blob::FileKind;
use crate::model::codec::encode_body;
use crate::text::matches_glob;
use crate::{ContentId, Manifest, ManifestFile};

/// The start of the names that fnode adds to the top of a bundle. A run by hand does not list them.
const ADDED: &str = ".fnode.";

/// The part of a path on which a job depends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Aspect {
    /// A file that may be skipped if it is newer than others. It sorts first, because [`Self::Time`] needs all of them.
    Product,
    /// Whether it exists, its type, whether it is executable, and the target of a link.
    Kind,
    Content,
    /// Its content, and whether it is older or newer than each product. Libraries take the time for the content.
    Time,
    /// It was replaced unread. An absent file is as good as any plain one.
    Overwritten,
    /// It is absent or a directory.
    Directory,
    /// The names and the types of those entries of a directory that match one of these globs.
    Names(Vec<String>),
    /// The path itself, and all files below it whose names match this glob.
    Below(String),
    /// It is absent, or has the [`result_hash`] of what the job has made there.
    OwnResult(ContentId),
    /// Its content and its modification time, which the job may have printed or compared with the clock.
    Stamp,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Observation {
    pub aspect: Aspect,
    /// As in a manifest. It is empty for the job's directory itself.
    pub path: String,
}

/// The answer to an observation.
#[derive(Debug, PartialEq, Eq, Serialize)]
enum Answer<'a> {
    Absent,
    Directory,
    Link(&'a str),
    /// `place` is the number of older products, and of those that are not newer.
    File {
        is_executable: bool,
        content: Option<ContentId>,
        place: (usize, usize),
    },
    Entries(BTreeMap<&'a str, Answer<'a>>),
    /// A directory with its `place`.
    DatedDirectory((usize, usize)),
    Stamped(Box<Answer<'a>>, i64),
}

/// How the files of a job differ from those of an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DifferenceKind {
    Content,
    Missing,
    /// The earlier job has looked for the path in vain.
    New,
    /// The earlier job has listed the directory around the path.
    Listed,
    Time,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileDifference {
    pub kind: DifferenceKind,
    pub path: String,
}

/// The files of a submission, with their modification times if it has them.
#[derive(Debug, Default)]
pub struct SubmittedFiles {
    pub manifest: Manifest,
    times: FileTimes,
}

/// Answers a list of observations in their order.
struct Answering<'a> {
    files: &'a SubmittedFiles,
    /// The times of the products so far, sorted.
    products: Vec<i64>,
}

pub(super) fn result_hash(kind: &FileKind) -> ContentId {
    ContentId::of(&encode_body(kind))
}

pub(super) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

impl Observation {
    #[must_use]
    pub fn new(aspect: Aspect, path: impl Into<String>) -> Self {
        Self { aspect, path: path.into() }
    }

    /// A whole listing of a directory.
    #[must_use]
    pub fn listing(path: impl Into<String>) -> Self {
        Self::new(Aspect::Names(vec!["*".to_owned()]), path)
    }
}

impl SubmittedFiles {
    #[must_use]
    pub fn new(manifest: Manifest, times: FileTimes) -> Self {
        Self { manifest: without_times(manifest), times }
    }

    /// For each entry and folder of `files`, the number of earlier times among them. Empty without times.
    #[must_use]
    pub fn order_of(&self, files: &Manifest) -> Vec<usize> {
        let times = self.times.by_path(files);
        let sorted = Vec::from_iter(BTreeSet::from_iter(times.values()));
        times.values().map(|time| sorted.partition_point(|other| *other < time)).collect()
    }

    #[must_use]
    pub fn contains(&self, path: &str) -> bool {
        self.kind(path) != Answer::Absent
    }

    /// A hash of the answers.
    pub fn digest(&self, observations: impl Iterator<Item = Observation>) -> ContentId {
        let mut answering = Answering { files: self, products: Vec::new() };
        let mut hasher = blake3::Hasher::new();
        for observation in observations {
            hasher.update(&encode_body(&answering.answer(&observation)));
        }
        ContentId(*hasher.finalize().as_bytes())
    }

    /// The paths for which these files give other answers than the `earlier` ones. The most telling comes first.
    pub fn differences(&self, earlier: &Self, observations: impl Iterator<Item = Observation>) -> Vec<FileDifference> {
        let mut own = Answering { files: self, products: Vec::new() };
        let mut theirs = Answering { files: earlier, products: Vec::new() };
        let mut found = BTreeMap::new();
        for observation in observations {
            let mut note = |path: String, kind: DifferenceKind| {
                found.entry(path).and_modify(|known: &mut DifferenceKind| *known = kind.min(*known)).or_insert(kind);
            };
            match (own.answer(&observation), theirs.answer(&observation)) {
                (now, then) if now == then => {}
                (Answer::Entries(now), Answer::Entries(then)) => {
                    for name in now.keys().chain(then.keys()).filter(|name| now.get(*name) != then.get(*name)) {
                        let path = format!("{}/{name}", observation.path);
                        note(path.trim_matches('/').to_owned(), DifferenceKind::Listed);
                    }
                }
                _ => note(observation.path.clone(), self.difference_at(earlier, &observation.path)),
            }
        }
        let mut all: Vec<_> = found.into_iter().map(|(path, kind)| FileDifference { kind, path }).collect();
        all.sort();
        all
    }

    fn difference_at(&self, earlier: &Self, path: &str) -> DifferenceKind {
        match (self.contains(path), earlier.contains(path)) {
            (false, _) => DifferenceKind::Missing,
            (_, false) => DifferenceKind::New,
            _ if self.manifest.get(path) == earlier.manifest.get(path) => DifferenceKind::Time,
            _ => DifferenceKind::Content,
        }
    }

    fn time(&self, path: &str) -> i64 {
        self.times.of_path(&self.manifest, path).unwrap_or_default()
    }

    fn kind(&self, path: &str) -> Answer<'_> {
        self.entry(path, false)
    }

    fn entry(&self, path: &str, has_content: bool) -> Answer<'_> {
        match self.manifest.get(path) {
            Some(file) => Answer::of(&file.kind, has_content),
            None if path.is_empty() || !self.manifest.below(path).is_empty() => Answer::Directory,
            None => Answer::Absent,
        }
    }

    /// The entries below a directory, each with the rest of its path.
    fn below(&self, directory: &str) -> impl Iterator<Item = (&str, &ManifestFile)> + use<'_> {
        let files = if directory.is_empty() { &self.manifest.files[..] } else { self.manifest.below(directory) };
        let start = if directory.is_empty() { 0 } else { directory.len() + 1 };
        files.iter().filter(|file| !file.path.starts_with(ADDED)).map(move |file| (&file.path[start..], file))
    }
}

impl<'a> Answer<'a> {
    fn of(kind: &'a FileKind, has_content: bool) -> Self {
        match kind {
            FileKind::File { content, executable, .. } => {
                Self::File { is_executable: *executable, content: has_content.then_some(*content), place: (0, 0) }
            }
            FileKind::Link(target) => Self::Link(target),
            FileKind::EmptyDirectory => Self::Directory,
        }
    }
}

impl<'a> Answering<'a> {
    fn place(&self, path: &str) -> (usize, usize) {
        let time = self.files.time(path);
        (self.products.partition_point(|&other| other < time), self.products.partition_point(|&other| other <= time))
    }

    fn answer(&mut self, Observation { aspect, path }: &Observation) -> Answer<'a> {
        let files = self.files;
        let has_content = matches!(aspect, Aspect::Content | Aspect::Time | Aspect::Stamp | Aspect::Below(_));
        match (aspect, files.entry(path, has_content)) {
            (Aspect::Stamp, entry) => Answer::Stamped(Box::new(entry), files.time(path)),
            (Aspect::Product, _) => {
                let time = files.time(path);
                self.products.insert(self.products.partition_point(|&other| other < time), time);
                Answer::Absent
            }
            (Aspect::Time, Answer::File { is_executable, content, .. }) => {
                Answer::File { is_executable, content, place: self.place(path) }
            }
            (Aspect::Time, Answer::Directory) if files.times.of_path(&files.manifest, path).is_some() => {
                Answer::DatedDirectory(self.place(path))
            }
            (Aspect::Overwritten, Answer::File { is_executable: false, .. })
            | (Aspect::Directory, Answer::Directory) => Answer::Absent,
            (Aspect::OwnResult(made), _)
                if files.manifest.get(path).is_some_and(|it| result_hash(&it.kind) == *made) =>
            {
                Answer::Absent
            }
            (Aspect::Names(globs), Answer::Absent | Answer::Directory) => {
                let entry = |(rest, file): (&'a str, &'a ManifestFile)| match rest.split_once('/') {
                    Some((name, _)) => (name, Answer::Directory),
                    None => (rest, Answer::of(&file.kind, false)),
                };
                let mut entries: BTreeMap<_, _> = files.below(path).map(entry).collect();
                entries.retain(|name, _| globs.iter().any(|glob| matches_glob(glob, name)));
                Answer::Entries(entries)
            }
            (Aspect::Below(glob), Answer::Directory) => {
                let matching = files.below(path).filter(|(rest, _)| matches_glob(glob, file_name(rest)));
                Answer::Entries(matching.map(|(rest, file)| (rest, Answer::of(&file.kind, true))).collect())
            }
            (_, entry) => entry,
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Words such as `a=1`, `run*=1` for a program, `link>a` and `empty/`. The files get times in this order.
    pub(in crate::reuse) fn files(words: &str) -> SubmittedFiles {
        let entry = |word: &str| match (word.split_once('='), word.split_once('>')) {
            (Some((path, text)), _) => {
                let content = ContentId::of(text.as_bytes());
                let kind = FileKind::File { content, size: 1, executable: path.ends_with('*') };
                ManifestFile { path: path.trim_end_matches('*').to_owned(), kind }
            }
            (_, Some((path, target))) => ManifestFile { path: path.into(), kind: FileKind::Link(target.into()) },
            _ => ManifestFile { path: word.trim_end_matches('/').to_owned(), kind: FileKind::EmptyDirectory },
        };
        let mut files: Vec<_> = words.split_whitespace().map(entry).collect();
        let order = Vec::from_iter(files.iter().map(|file| file.path.clone()));
        files.sort_by(|one, other| one.path.cmp(&other.path));
        let files = Manifest { files, removed: Vec::new() };
        let times =
            FileTimes::describe(&files, |path| order.iter().position(|it| it.starts_with(path)).map(|at| at as i64));
        SubmittedFiles::new(files, times)
    }

    fn differences(observations: &[Observation], then: &str, now: &str) -> Vec<(DifferenceKind, String)> {
        let all = || observations.iter().cloned();
        let found = files(now).differences(&files(then), all());
        assert_eq!(found.is_empty(), files(now).digest(all()) == files(then).digest(all()), "{then} | {now}");
        found.into_iter().map(|it| (it.kind, it.path)).collect()
    }

    #[test]
    fn each_aspect_notices_what_a_program_could_notice() {
        use DifferenceKind::{Content, Listed, Missing, New};
        let names = |glob: &str| Aspect::Names(vec![glob.to_owned()]);
        for (aspect, then, now, expected) in [
            (Aspect::Content, "a=1 b=1", "a=1 b=2 c=1", None),
            (Aspect::Content, "a=1", "a=2", Some((Content, "a"))),
            (Aspect::Content, "a=1", "", Some((Missing, "a"))),
            (Aspect::Kind, "a=1", "a=2", None),
            (Aspect::Kind, "a=1", "a*=1", Some((Content, "a"))),
            (Aspect::Kind, "a>b", "a>c", Some((Content, "a"))),
            (Aspect::Kind, "a/", "a/b=1", None),
            (Aspect::Kind, "", "a/b=1", Some((New, "a"))),
            (Aspect::Overwritten, "", "a=1", None),
            (Aspect::Overwritten, "", "a>b", Some((New, "a"))),
            (Aspect::Overwritten, "", "a/", Some((New, "a"))),
            (Aspect::Overwritten, "a=1", "a*=1", Some((Content, "a"))),
            (Aspect::Directory, "", "a/b=1", None),
            (Aspect::Directory, "", "a=1", Some((New, "a"))),
            (names("*"), "a/b=1 a/c/d=1", "a/b=2 a/c/e=1", None),
            (names("*"), "", "a/b=1", Some((Listed, "a/b"))),
            (names("*"), "a/b=1", "a/b/", Some((Listed, "a/b"))),
            (names("*.c"), "a/b.c=1", "a/b.c=1 a/c.h=1", None),
            (Aspect::Below("*".into()), "a/b/c=1", "a/b/c=2", Some((Listed, "a/b/c"))),
            (Aspect::Below("*".into()), "a=1", "a=2", Some((Content, "a"))),
            (Aspect::Below("*.c".into()), "a/b/c.c=1", "a/b/c.c=1 a/d=1", None),
        ] {
            let found = differences(&[Observation::new(aspect.clone(), "a")], then, now);
            let expected = Vec::from_iter(expected.map(|(kind, path)| (kind, path.to_owned())));
            assert_eq!(found, expected, "{aspect:?}: {then} | {now}");
        }
    }

    #[test]
    fn a_listing_of_the_top_lacks_what_fnode_adds() {
        assert_eq!(differences(&[Observation::listing("")], "a=1", "a=1 .fnode.diff=1"), []);
        assert_eq!(differences(&[Observation::listing("")], "a=1", "a=1 b=1"), [(DifferenceKind::Listed, "b".into())]);
    }

    #[test]
    fn the_order_of_directories_counts_like_that_of_files() {
        let all = [Observation::new(Aspect::Product, "a"), Observation::new(Aspect::Time, "b")];
        assert_eq!(differences(&all, "a/x=1 b/x=1", "b/x=1 a/x=1"), [(DifferenceKind::Time, "b".into())]);
    }

    #[test]
    fn only_the_order_between_products_and_other_files_counts() {
        let mut all = vec![Observation::new(Aspect::Product, "out")];
        all.extend(["a", "b", "out"].map(|path| Observation::new(Aspect::Time, path)));
        assert_eq!(differences(&all, "a=1 b=1 out=1", "b=1 a=1 out=1"), []);
        assert_eq!(differences(&all, "a=1 b=1 out=1", "a=1 out=1 b=1"), [(DifferenceKind::Time, "b".into())]);
        assert_eq!(differences(&all[1..], "a=1 b=1 out=1", "out=1 b=1 a=1"), []);
    }
}
