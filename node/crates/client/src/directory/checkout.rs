//! Finds the git checkout of a submitted directory: commit, branch, remote and uncommitted changes. `bundle.rs` calls
//! this while it hashes the files. If git is missing, slow or fails, only this information is missing. All calls of
//! git run at the same time and take at most [`GIT_MAX`]. Only large changes need further calls.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::JoinHandle;
use std::time::Duration;

use proto::Manifest;
use proto::directory::private::PrivateFiles;
use proto::model::job::CHECKOUT_TEXT_MAX;

use super::large_diff::{self, DiffSection};
use api::record::CheckoutInfo;
use exec::inventory::command::{self, OUTPUT_MAX};

/// Maximum time to wait for git.
const GIT_MAX: Duration = Duration::from_secs(1);
/// The same for changes that are known to be large.
const LARGE_DIFF_MAX: Duration = Duration::from_secs(5);
/// If the changes are large, those of files with more bytes are not computed.
const HUGE_FILE: u64 = 8 << 20;
const DIFF: [&str; 10] = [
    "diff",
    "--no-ext-diff",
    "--no-textconv",
    "--no-color",
    "--no-renames",
    // With binary files, so that the diff can be applied.
    "--binary",
    "--src-prefix=a/",
    "--dst-prefix=b/",
    "--relative",
    "HEAD",
];
pub(crate) use proto::reuse::DIFF_FILE;

/// The information from git.
#[derive(Debug, Default)]
pub(crate) struct CheckoutScan {
    pub(crate) word: CheckoutInfo,
    /// Changes of tracked files.
    diff: Vec<DiffSection>,
    /// Untracked files.
    untracked: Vec<String>,
    dir: PathBuf,
}

/// Starts to collect the information about `dir` in other threads. The result is `None` if the directory is not in a
/// checkout.
pub(crate) fn begin(dir: &Path) -> JoinHandle<Option<CheckoutScan>> {
    let dir = std::fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
    std::thread::spawn(move || look(&dir))
}

fn look(dir: &Path) -> Option<CheckoutScan> {
    // Most directories are not in a checkout. For those, git is not started.
    if !dir.ancestors().any(|dir| dir.join(".git").exists()) {
        return None;
    }
    std::thread::scope(|scope| {
        let aside = |words: &'static [&'static str]| scope.spawn(move || git(dir, words));
        let untracked = aside(&["ls-files", "-z", "--others", "--exclude-standard"]);
        let config = aside(&["config", "--get-regexp", r"^(remote\.origin\.url|user\.name|user\.email)$"]);
        let diff = scope.spawn(|| changes(dir));
        let head = git(dir, &["rev-parse", "HEAD", "--abbrev-ref", "HEAD"])?;
        let mut lines = head.lines();
        let (commit, branch) = (lines.next()?, lines.next().unwrap_or_default());
        let untracked = untracked.join().ok().flatten();
        let config = config.join().ok().flatten().unwrap_or_default();
        let diff = diff.join().ok().flatten();
        let is_unknown = diff.is_none() || untracked.is_none();
        let diff = diff.unwrap_or_default();
        let word = CheckoutInfo {
            commit: bounded(commit),
            branch: if branch == "HEAD" { String::new() } else { bounded(branch) },
            remote: bounded(&without_password(setting(&config, "remote.origin.url"))),
            author: bounded(&author(setting(&config, "user.name"), setting(&config, "user.email"))),
            // If git did not respond in time, the checkout counts as changed. Otherwise, `bundle.rs` decides this
            // from the files of the bundle.
            is_dirty: is_unknown,
            diff: None,
        };
        let untracked = names(&untracked.unwrap_or_default()).collect();
        Some(CheckoutScan { word, diff, untracked, dir: dir.to_owned() })
    })
}

/// The changes of tracked files. `None` if git failed or took too long.
fn changes(dir: &Path) -> Option<Vec<DiffSection>> {
    let limit = match git(dir, &[&DIFF[..], &["--", "."]].concat()) {
        Some(diff) if (diff.len() as u64) < OUTPUT_MAX => return large_diff::sections(diff.as_bytes()).ok(),
        Some(_) => LARGE_DIFF_MAX,
        // One huge file may have taken all the time.
        None => GIT_MAX,
    };
    let changed = git(dir, &["diff", "--name-only", "-z", "--no-renames", "--relative", "HEAD", "--", "."])?;
    let is_huge = |path: &String| dir.join(path).symlink_metadata().is_ok_and(|meta| meta.len() > HUGE_FILE);
    let huge: Vec<String> = names(&changed).filter(is_huge).collect();
    if huge.is_empty() && limit == GIT_MAX {
        return None;
    }
    let file = tempfile::NamedTempFile::new().ok()?;
    let mut words = vec![format!("--output={}", file.path().to_str()?), "--".to_owned(), ".".to_owned()];
    words.extend(huge.iter().map(|path| format!(":(exclude,literal){path}")));
    git_within(dir, &Vec::from_iter(DIFF.into_iter().chain(words.iter().map(String::as_str))), limit)?;
    let mut sections = large_diff::sections(std::io::BufReader::new(file.reopen().ok()?)).ok()?;
    sections.extend(huge.iter().map(|path| DiffSection::of_huge_file(path)));
    Some(sections)
}

/// The last tag with a version, the number of commits since then, and the commit. Without a tag, the version is 0.0.
pub(crate) fn describe(dir: &Path) -> Option<String> {
    git(dir, &["describe", "--tags", "--long", "--abbrev=40", "--match", "*[0-9]*"]).or_else(|| {
        let (count, commit) = (git(dir, &["rev-list", "--count", "HEAD"])?, git(dir, &["rev-parse", "HEAD"])?);
        Some(format!("0.0-{}-g{commit}", count.trim()))
    })
}

/// Splits the output of git with the option `-z`.
fn names(text: &str) -> impl Iterator<Item = String> {
    text.split('\0').filter(|name| !name.is_empty()).map(str::to_owned)
}

/// The output of git. `None` if git failed or took too long.
fn git(dir: &Path, words: &[&str]) -> Option<String> {
    git_within(dir, words, GIT_MAX)
}

fn git_within(dir: &Path, words: &[&str], limit: Duration) -> Option<String> {
    let mut command = Command::new("git");
    // Git must not write files, ask questions or run helper programs of the repository.
    command.args(["-c", "core.fsmonitor=false", "-c", "core.quotepath=off"]);
    // `git diff` ignores GIT_OPTIONAL_LOCKS. If it were killed with the lock, the user could no longer commit.
    command.args(["-c", "diff.autoRefreshIndex=false"]).args(words).current_dir(dir);
    command.env("GIT_OPTIONAL_LOCKS", "0").env("GIT_TERMINAL_PROMPT", "0");
    command::run(&mut command, limit).ok()?.success()
}

fn setting<'a>(config: &'a str, name: &str) -> &'a str {
    let value = |line: &'a str| line.strip_prefix(name)?.strip_prefix(' ');
    config.lines().filter_map(value).next_back().unwrap_or_default()
}

fn author(name: &str, email: &str) -> String {
    match (name, email) {
        (name, "") => name.to_owned(),
        (name, email) => format!("{name} <{email}>").trim_start().to_owned(),
    }
}

/// Removes the user, the password and tokens from a URL, because all users of the cluster can see it.
fn without_password(remote: &str) -> String {
    let Some((scheme, rest)) = remote.split_once("://") else { return remote.to_owned() };
    let rest = rest.split(['?', '#']).next().unwrap_or_default();
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = host.rsplit('@').next().unwrap_or_default();
    format!("{scheme}://{host}{path}")
}

/// Removes control characters and limits the length.
fn bounded(text: &str) -> String {
    let text: String = text.trim().chars().filter(|c| !c.is_control()).collect();
    let end = (0..=CHECKOUT_TEXT_MAX.min(text.len())).rev().find(|&end| text.is_char_boundary(end)).unwrap_or(0);
    text[..end].to_owned()
}

impl CheckoutScan {
    /// The uncommitted changes of files in the bundle, and whether some are left out. Changes of files that match
    /// `.fnodeignore` are left out, even if they were deleted.
    pub(crate) fn diff_of(&self, manifest: &Manifest) -> Option<(String, bool)> {
        let is_wanted = |section: &&DiffSection| match section.path() {
            Some(path) if section.is_deletion() => !blobs::is_ignored(&self.dir, path),
            Some(path) => travels(manifest, path),
            None => false,
        };
        let wanted: Vec<&DiffSection> = self.diff.iter().filter(is_wanted).collect();
        (!wanted.is_empty()).then(|| large_diff::joined(&wanted))
    }

    /// Whether the diff shows lines of a private file.
    pub(crate) fn has_changes_in(&self, private: &PrivateFiles) -> bool {
        self.diff.iter().filter_map(DiffSection::path).any(|path| private.contains(path))
    }

    /// Whether the bundle contains an untracked file.
    pub(crate) fn has_new_files(&self, manifest: &Manifest) -> bool {
        self.untracked.iter().any(|path| travels(manifest, path))
    }
}

fn travels(manifest: &Manifest, path: &str) -> bool {
    manifest.files.binary_search_by(|file| file.path.as_str().cmp(path)).is_ok()
}

#[cfg(test)]
mod tests {
    use proto::ManifestFile;
    use proto::model::blob::FileKind;

    use super::*;

    #[test]
    fn only_user_and_token_are_removed_from_a_url() {
        for (remote, shown) in [
            ("https://ada:s3cret@git.example.org:8443/a/b.git", "https://git.example.org:8443/a/b.git"),
            ("https://token@host/a@b", "https://host/a@b"),
            ("https://host/a.git?private_token=x", "https://host/a.git"),
            ("git@host:a/b.git", "git@host:a/b.git"),
            ("/srv/git/a", "/srv/git/a"),
        ] {
            assert_eq!(without_password(remote), shown);
        }
    }

    #[test]
    fn the_diff_has_only_files_of_the_bundle() {
        let sections = |diff: &str| large_diff::sections(diff.as_bytes()).unwrap();
        let section = |path: &str, rest: &str| format!("diff --git a/{path} b/{path}\n{rest}\n+diff --git a/x b/x\n");
        let (code, secret) = (section("a b/train.py", "index 1..2"), section("secret.env", "index 1..2"));
        let gone = section("old.py", "deleted file mode 100644");
        let diff = format!("{code}{secret}{gone}{}", section("token.txt", "deleted file mode 100644"));
        let file = ManifestFile { path: "a b/train.py".to_owned(), kind: FileKind::EmptyDirectory };
        let dir = tempfile::tempdir().unwrap();
        let patterns: Vec<u8> = "\u{feff}token.txt\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(dir.path().join(".fnodeignore"), patterns).unwrap();
        let looked = CheckoutScan {
            diff: sections(&diff),
            dir: dir.path().to_owned(),
            untracked: vec!["a b/new.py".to_owned()],
            ..CheckoutScan::default()
        };
        let manifest = Manifest { files: vec![file], ..Manifest::default() };
        assert_eq!(looked.diff_of(&manifest), Some((format!("{code}{gone}"), false)));
        assert!(!looked.has_new_files(&manifest), "ignored new files do not count");
        std::fs::write(dir.path().join(".fnodeignore"), b"\xff").unwrap();
        let unknown = CheckoutScan { diff: sections(&format!("{secret}{gone}")), ..looked };
        assert_eq!(unknown.diff_of(&manifest), None, "without the list of ignored files, deleted files are left out");
        let none = CheckoutScan { diff: sections(&secret), ..CheckoutScan::default() };
        assert_eq!(none.diff_of(&manifest), None);
        assert_eq!(sections("diff --git \"a/\\\"\" \"b/\\\"\"\nindex")[0].path(), None);
    }

    #[test]
    fn texts_from_git_are_limited_to_one_line() {
        let config = "remote.origin.url https://x/y\nuser.name Ada L\nuser.email ada@x\n";
        let (name, email) = (setting(config, "user.name"), setting(config, "user.email"));
        assert_eq!(author(name, email), "Ada L <ada@x>");
        assert_eq!((author("", "ada@x"), author("Ada", "")), ("<ada@x>".to_owned(), "Ada".to_owned()));
        assert_eq!(bounded(" a\nb "), "ab");
        assert_eq!(bounded(&"ä".repeat(CHECKOUT_TEXT_MAX)).len(), CHECKOUT_TEXT_MAX);
    }
}
