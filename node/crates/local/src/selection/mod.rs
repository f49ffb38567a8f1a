//! What `--files` and `--writes` leave of a directory. The command line applies it before the upload, and the node to
//! the files that it has.

mod keys;
pub mod shared;

use std::collections::BTreeMap;

use api::error::ErrorBody;
use api::submit::{Choices, Packages, SubmitRequest};
use proto::model::blob::FileKind;
use proto::reuse::DIFF_FILE;
use proto::version::{Pattern, is_within};
use proto::{ContentId, Manifest, ManifestFile};

/// The files that a tool reads together with the one that lists the packages.
const OF_PROJECT: [&str; 6] = ["pyproject.toml", "uv.lock", "poetry.lock", "setup.py", "setup.cfg", ".python-version"];
/// The starts of the files that clients add to a bundle.
const GENERATED: [&str; 2] = [".fnode.", "foundations_function-"];

/// Gives the text at a path. It is empty if the file is missing or large.
pub type ReadText<'a> = &'a dyn Fn(&str) -> String;

pub struct Selection<'a> {
    /// The files that the job gets. Those of which it gets only some keys are still whole.
    pub files: Manifest,
    /// Whether only named files are left.
    pub is_listed: bool,
    unmatched: Option<&'a str>,
    keys: BTreeMap<&'a str, Vec<&'a str>>,
}

impl<'a> Selection<'a> {
    /// The files that list the packages of `job` stay.
    ///
    /// # Errors
    /// A pattern is invalid.
    pub fn of(mut files: Manifest, job: &'a SubmitRequest, read: ReadText<'_>) -> Result<Self, ErrorBody> {
        let start = job.chdir.as_deref().filter(|start| has_folder(&files, start));
        let parse = |text: &str| Pattern::parse(text).map_err(|error| ErrorBody::bad_input(error.to_string(), ""));
        let excluded =
            job.files.iter().filter_map(|text| text.strip_prefix('!')).map(parse).collect::<Result<Vec<_>, _>>()?;
        // A pipeline excludes the paths that its steps write. Whether an earlier run has left them must not matter.
        let made: Vec<&str> = job
            .files
            .iter()
            .filter_map(|text| text.strip_prefix("!/"))
            .chain(job.writes.iter().map(String::as_str))
            .collect();
        files.files.retain(|it| {
            let is_made = |path: &&str| {
                is_within(&it.path, path) || (it.kind == FileKind::EmptyDirectory && is_within(path, &it.path))
            };
            !made.iter().any(is_made) && !excluded.iter().any(|pattern| pattern.matches(&it.path))
        });
        let (mut patterns, mut keys, mut unmatched) = (Vec::new(), BTreeMap::<_, Vec<_>>::new(), None);
        for text in job.files.iter().filter(|text| !text.starts_with('!')) {
            let pattern = parse(text)?;
            if files.files.iter().any(|file| pattern.matches(&file.path))
                || made.iter().any(|path| pattern.reaches(path))
            {
                patterns.push(pattern);
            } else if let Some((path, key)) =
                text.trim_start_matches("./").split_once(':').filter(|it| files.get(it.0).is_some())
            {
                keys.entry(path).or_default().push(key);
            } else if !Choices::of(&job.env).awaits_files {
                unmatched = unmatched.or(Some(text.as_str()));
            }
        }
        let chosen = if let Packages::File(path) = job.packages() { Some(path) } else { None };
        let lists = with_includes(
            &files,
            job.environment.as_ref().map(|it| it.path.clone()).or(chosen).unwrap_or_default(),
            read,
        );
        let is_whole = |path: &str| {
            lists.iter().any(|it| it == path)
                || GENERATED.iter().any(|start| path.rsplit('/').next().unwrap_or(path).starts_with(start))
                || patterns.iter().any(|it| it.matches(path))
        };
        keys.retain(|path, _| !is_whole(path));
        let is_listed = job.files.iter().any(|text| !text.starts_with('!'));
        files.files.retain(|it| {
            !is_listed || (it.path != DIFF_FILE && (is_whole(&it.path) || keys.contains_key(it.path.as_str())))
        });
        // The job starts there, also if all its files come from other folders or from other jobs.
        if let Some(start) = start.filter(|start| !has_folder(&files, start)) {
            let at = files.files.partition_point(|file| file.path.as_str() < start);
            files.files.insert(at, ManifestFile { path: start.to_owned(), kind: FileKind::EmptyDirectory });
        }
        Ok(Self { files, is_listed, unmatched, keys })
    }

    /// Takes the other keys out of the files of parameters. Returns the new texts.
    ///
    /// # Errors
    /// A pattern matches nothing, or a key is missing.
    pub fn finish(&mut self, read: ReadText<'_>) -> Result<Vec<String>, ErrorBody> {
        if let Some(text) = self.unmatched {
            let hint = "correct it, or begin it with the path that a step writes; to give earlier work further files, add --fresh";
            return Err(ErrorBody::bad_input(format!("--files {text} matches no submitted file"), hint));
        }
        let mut texts = Vec::new();
        for file in &mut self.files.files {
            let Some(keys) = self.keys.get(file.path.as_str()) else { continue };
            let text = keys::excerpt(&read(&file.path), &file.path, keys)
                .map_err(|why| ErrorBody::bad_input(why, "correct that, or name the whole file"))?;
            file.kind =
                FileKind::File { content: ContentId::of(text.as_bytes()), size: text.len() as u64, executable: false };
            texts.push(text);
        }
        Ok(texts)
    }
}

fn has_folder(files: &Manifest, path: &str) -> bool {
    !files.below(path).is_empty() || files.get(path).is_some_and(|it| it.kind == FileKind::EmptyDirectory)
}

/// The value of `--files` that leaves out exactly this path.
#[must_use]
pub fn excluding(path: &str) -> String {
    let mut pattern = "!/".to_owned();
    for character in path.chars() {
        match character {
            '*' | '?' | '[' => pattern.extend(['[', character, ']']),
            _ => pattern.push(character),
        }
    }
    pattern
}

/// The words of code that may be paths.
pub fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c.is_whitespace() || "\"'=<>;,()[]|&".contains(c))
}

/// A list of packages, and the files that its tool reads with it.
fn with_includes(files: &Manifest, list: String, read: ReadText<'_>) -> Vec<String> {
    let (mut found, mut open) = (Vec::new(), vec![list]);
    while let Some(path) = open.pop() {
        if found.contains(&path) || files.get(&path).is_none() {
            continue;
        }
        let ((dir, name), text) = (path.split_at(path.rfind('/').map_or(0, |at| at + 1)), read(&path));
        let is_project = OF_PROJECT.contains(&name) || words(&text).any(|word| word == ".");
        let is_included =
            |word: &&str| [".txt", ".in", ".whl", ".md", ".rst", "LICENSE"].iter().any(|end| word.ends_with(end));
        let others = words(&text).filter(is_included).chain(OF_PROJECT.into_iter().filter(|_| is_project));
        open.extend(others.map(|other| {
            other.strip_prefix("../").map_or_else(|| format!("{dir}{}", other.trim_start_matches("./")), str::to_owned)
        }));
        found.push(path);
    }
    found
}
