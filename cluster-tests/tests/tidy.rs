//! Checks the structure of the source: dependencies, type names, file headers, and names in `ARCHITECTURE.md`.
//! Inspired by tigerbeetle `src/tidy.zig` and rust-analyzer `xtask/src/tidy.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Most files that may define a type with the same name.
const FILES_PER_TYPE_NAME_MAX: usize = 2;

/// Crates below `node/crates` that do input and output. They know `proto`, but not each other.
const LAYERS: [&str; 7] = ["blobs", "exec", "metrics", "net", "objects", "store", "tracer"];

/// Features of the daemon, each a folder of `node/crates/daemon/src`.
const FEATURES: [&str; 15] = [
    "archive",
    "backup",
    "cache",
    "cleanup",
    "cluster",
    "inventory",
    "jobs",
    "journals",
    "keeper",
    "private",
    "private_files",
    "replication",
    "sweeps",
    "versions",
    "workspaces",
];

/// The modules of the daemon that features may use. Each uses only those before it, and no feature.
const BELOW_FEATURES: &[&str] = &[
    "log_targets",
    "spawn",
    "files_disk",
    "small_outputs",
    "recent_ends",
    "secrets",
    "machine",
    "migration",
    "error",
    "bundle",
    "changes",
    "unfinished",
    "task_report",
    "event_loop",
    "peer_messages",
    "blob_link",
    "context",
    "records",
    "peer_requests",
    "counters",
    "temporary",
];

/// The modules of the daemon that use features. No feature uses them, and each uses only those before it.
const ABOVE_FEATURES: &[&str] =
    &["desktop", "config", "handle", "tunnels", "sessions", "people", "peer_server", "actor", "start"];

/// Which feature uses which other one, and why. There must be no cycle.
const FEATURE_USES: &[(&str, &str, &str)] = &[
    ("archive", "private_files", "an archive does not get their contents"),
    ("jobs", "private_files", "the job of a colleague does not get them"),
    ("private_files", "replication", "their lists may be on other nodes"),
    ("archive", "replication", "files that are uploaded or restored may be on other nodes"),
    ("backup", "archive", "a job that is copied out of a backup gets the same job.json"),
    ("backup", "cluster", "a restored node founds a new cluster"),
    ("backup", "versions", "their files are saved"),
    ("cache", "archive", "a result that no node has may be in an object store"),
    ("cache", "jobs", "programs of a job have fewer rights"),
    ("jobs", "archive", "the files of a job are uploaded when it has ended"),
    ("jobs", "replication", "bundles are fetched, read and made durable"),
    ("jobs", "versions", "datasets and models are inputs of jobs, and their files are kept"),
    ("versions", "replication", "their files are fetched from other nodes"),
    ("backup", "inventory", "a backup saves what it names"),
    ("cleanup", "inventory", "what it names is not removed"),
    ("cleanup", "keeper", "a copy goes only if other nodes have the item"),
    ("inventory", "jobs", "the runs of MLflow clients have a state of their own"),
    ("backup", "private", "secrets and the variables of shells are saved on request"),
    ("jobs", "private", "a job gets its secrets and the variables of its user's shell"),
    ("keeper", "private", "private values are copied like files"),
    ("private", "replication", "the names of secrets must be current, and it knows which nodes have a value"),
    ("keeper", "inventory", "what it names is copied"),
    ("keeper", "replication", "it knows which nodes have an item"),
    ("keeper", "versions", "only the changed parts of a version are fetched"),
    ("cleanup", "cache", "garbage collection keeps cached results up to their own quota"),
    ("cleanup", "jobs", "files that jobs refer to are kept, and jobs that fill the disk are stopped"),
    ("cleanup", "workspaces", "their saves are kept, and the directories of removed ones are deleted"),
    ("jobs", "workspaces", "the attempt of a workspace begins with its files, and ends with a save"),
    ("workspaces", "replication", "their files are fetched from other nodes"),
    ("workspaces", "versions", "their documents are read there, and their saves are copied like versions"),
    ("sweeps", "jobs", "a trial that reports is a running job"),
];

/// One of our source files.
struct Source {
    /// Relative to the workspace, with `/`.
    path: String,
    text: String,
}

impl Source {
    /// The numbered lines of the file, without the items that have `#[cfg(test)]` in the first column. Relies on rustfmt:
    /// an item ends in a line that is not indented.
    fn body(&self) -> impl Iterator<Item = (usize, &str)> {
        let mut is_test = false;
        (1..).zip(self.text.lines()).filter(move |&(_, line)| {
            let belongs_to_test = is_test || line == "#[cfg(test)]";
            is_test = belongs_to_test && (line.starts_with([' ', '/']) || !line.ends_with([';', '}']));
            !belongs_to_test
        })
    }

    /// The feature of the daemon that the file belongs to.
    fn feature(&self) -> Option<&'static str> {
        FEATURES.into_iter().find(|name| self.path.starts_with(&format!("node/crates/daemon/src/{name}/")))
    }

    /// Lines that are neither comments nor attributes.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        self.body().filter(|(_, line)| !line.trim_start().starts_with("//"))
    }
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace has a root").to_owned()
}

/// Our files and folders.
fn files() -> Vec<PathBuf> {
    let mut files = Vec::new();
    for folder in ["proto", "node", "cluster-tests", "scripts"] {
        collect(&root().join(folder), &mut files);
    }
    files.sort();
    files
}

fn sources() -> Vec<Source> {
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let relative = path.strip_prefix(root()).expect("found below the root").to_string_lossy().replace('\\', "/");
        Source { path: relative, text }
    };
    files().into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "rs")).map(read).collect()
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries {
        let path = entry.expect("a folder that was just listed can be read").path();
        if path.is_dir() && path.file_name().is_none_or(|name| name != "target" && name != "node_modules") {
            collect(&path, files);
        }
        files.push(path);
    }
}

fn assert_none(what: &str, found: &[String]) {
    assert!(found.is_empty(), "{what}:\n{}", found.join("\n"));
}

/// Words of `line` that are identifiers.
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// The names of the crates that the crate in `folder` needs outside of its tests.
fn dependencies(folder: &str) -> Vec<String> {
    let manifest = fs::read_to_string(root().join(folder).join("Cargo.toml")).expect("a crate has a manifest");
    let lines = manifest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    let lines = lines.take_while(|line| !line.starts_with('[')).filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| words(line).next()).map(str::to_owned).collect()
}

#[test]
fn proto_depends_on_no_io_crate() {
    let banned = ["tokio", "libp2p", "sled", "rustix", "tracing", "axum", "hyper", "async", "futures", "node"];
    let mut found = [dependencies("proto"), dependencies("proto/rules")].concat();
    found.retain(|dependency| banned.iter().any(|name| dependency.starts_with(name)));
    assert_none("proto must stay pure; it depends on", &found);
}

#[test]
fn proto_uses_no_clock_and_no_io() {
    let banned = [
        "Instant",
        "SystemTime",
        "std::net",
        "std::fs",
        "std::process",
        "std::thread",
        "std::env",
        "HashMap",
        "HashSet",
        "println!",
        "eprintln!",
        "rand::rng(",
        "thread_rng",
    ];
    let mut found = Vec::new();
    let is_pure = |source: &&Source| source.path.starts_with("proto/src/") || source.path.starts_with("proto/rules/");
    for source in sources().iter().filter(is_pure) {
        for (at, line) in source.code() {
            for name in banned.iter().filter(|name| line.contains(**name)) {
                found.push(format!("{}:{at}: {name}", source.path));
            }
        }
    }
    assert_none("proto must not use clocks, unseeded randomness, unordered collections or I/O", &found);
}

#[test]
fn layers_depend_on_proto_alone() {
    let mut found = Vec::new();
    for layer in LAYERS {
        let manifest = fs::read_to_string(root().join("node/crates").join(layer).join("Cargo.toml"));
        let manifest = manifest.unwrap_or_else(|error| panic!("{layer}: {error}"));
        let names = manifest.lines().filter_map(|line| words(line).next());
        found.extend(
            names
                .filter(|name| LAYERS.contains(name) || ["api", "daemon", "server", "node", "rules"].contains(name))
                .map(|name| format!("{layer}: {name}")),
        );
    }
    // The name of the package itself is a value, not the first word of a line.
    assert_none("crates of node/crates depend on each other", &found);
}

/// Otherwise an edit of the daemon or of a Python file would compile much more.
#[test]
fn the_command_line_and_the_embedded_files_stand_beside_the_daemon() {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join("node/crates")).expect("the crates") {
        let folder = entry.expect("a folder that was just listed can be read").path();
        let manifest = fs::read_to_string(folder.join("Cargo.toml")).expect("a crate has a manifest");
        let is_above_cli = ["foundations", "slurm"].iter().any(|name| folder.ends_with(name));
        let is_of_cli =
            is_above_cli || ["cli", "client", "merge", "local", "api"].iter().any(|name| folder.ends_with(name));
        let is_banned = |name: &&str| {
            ["assets", "foundations", "slurm"].contains(name)
                || (*name == "cli" && !is_above_cli)
                || (is_of_cli && ["daemon", "mlflow", "rules", "server", "services", "serving"].contains(name))
        };
        let lines = manifest.lines().take_while(|line| *line != "[dev-dependencies]");
        let names = lines.filter_map(|line| words(line).next());
        found.extend(names.filter(is_banned).map(|name| format!("{}: {name}", folder.display())));
    }
    assert_none("let the crate `node` pass this down, or move it to `local`", &found);
}

#[test]
fn features_of_the_daemon_use_only_what_is_listed() {
    let mut used = BTreeSet::new();
    for source in &sources() {
        let Some(feature) = source.feature() else { continue };
        for (_, line) in source.code() {
            let others = FEATURES.into_iter().filter(|&other| other != feature && names_feature(line, other));
            used.extend(others.map(|other| (feature, other)));
        }
    }
    let listed: BTreeSet<(&str, &str)> = FEATURE_USES.iter().map(|&(user, other, _)| (user, other)).collect();
    assert_eq!(used, listed, "the left side is what the code uses, the right side is FEATURE_USES");
    for _ in FEATURES {
        let users: BTreeSet<&str> = used.iter().map(|&(user, _)| user).collect();
        used.retain(|(_, other)| users.contains(other));
    }
    assert!(used.is_empty(), "these features use each other in a cycle: {used:?}");
}

#[test]
fn no_two_folders_of_the_command_line_use_each_other() {
    // These parse arguments and print. They count as one part, which uses no command.
    const SHARED: [&str; 7] = ["args", "error", "exit", "guess", "options", "output", "values"];
    let part = |name: &str| if SHARED.contains(&name) { "output".to_owned() } else { name.to_owned() };
    let mut used = BTreeSet::new();
    for source in &sources() {
        let Some(path) = source.path.strip_prefix("node/crates/cli/src/") else { continue };
        let own = path.split(['/', '.']).next().unwrap_or(path);
        let is_top = !path.contains('/') || path == format!("{own}/mod.rs");
        for (_, line) in source.code() {
            let starts = line.split("crate::").skip(1).chain(line.split("super::").skip(1).filter(|_| is_top));
            used.extend(starts.filter_map(|rest| words(rest).next()).map(|other| (part(own), part(other))));
        }
    }
    used.retain(|(user, other)| user != other);
    for _ in 0..used.len() {
        let users: BTreeSet<String> = used.iter().map(|(user, _)| user.clone()).collect();
        used.retain(|(_, other)| users.contains(other));
    }
    assert!(used.is_empty(), "these lead into a cycle; move what they share to `output` or to `client`: {used:?}");
}

/// Together with the check above, this excludes every cycle between the top-level modules of the daemon.
#[test]
fn imports_in_the_daemon_point_downwards() {
    let mut found = Vec::new();
    for source in &sources() {
        let Some(path) = source.path.strip_prefix("node/crates/daemon/src/") else { continue };
        let Some(module) = words(path).next().filter(|&module| module != "lib") else { continue };
        let Some(level) = daemon_level(module) else {
            found.push(format!("{}: add `{module}` to BELOW_FEATURES, FEATURES or ABOVE_FEATURES", source.path));
            continue;
        };
        let to_root = "super::".repeat(path.trim_end_matches("/mod.rs").split('/').count());
        for (at, line) in source.code() {
            // `super::` up to the root, `crate::{…}` and the re-exports of `lib.rs` would hide the module that is used.
            let is_hidden = line.contains(&to_root) || line.contains("crate::{") || line.contains("crate::*");
            let mut used = line.split("crate::").skip(1).filter_map(|rest| words(rest).next());
            if is_hidden || used.any(|other| daemon_level(other).is_none_or(|other| other > level)) {
                found.push(format!("{}:{at}: {}", source.path, line.trim()));
            }
        }
    }
    assert_none("write `crate::module::Name`, and move what a lower module needs down to it", &found);
}

/// The position of a top-level module of the daemon, counted from the bottom. All features have the same one.
fn daemon_level(module: &str) -> Option<usize> {
    let levels = BELOW_FEATURES.chunks(1).chain([FEATURES.as_slice()]);
    levels.chain(ABOVE_FEATURES.chunks(1)).position(|level| level.contains(&module))
}

/// The handle contains all features. A feature that had it could use all others without an import.
#[test]
fn no_feature_of_the_daemon_names_the_handle() {
    let mut found = Vec::new();
    for source in sources().iter().filter(|source| source.feature().is_some()) {
        let lines = source.code().filter(|(_, line)| words(line).any(|word| word == "NodeHandle"));
        found.extend(lines.map(|(at, _)| format!("{}:{at}", source.path)));
    }
    assert_none("give the feature the `Context` and the features that it needs instead of `NodeHandle`", &found);
}

/// Whether a line names a feature by its path, such as `use crate::cache::Cache`.
fn names_feature(line: &str, feature: &str) -> bool {
    line.split("crate::").skip(1).any(|rest| words(rest).next() == Some(feature))
}

#[test]
fn modules_of_the_server_form_no_cycle() {
    assert_no_cycle(imports(&sources(), "node/crates/server/src/"), &[("handlers", "lookup"), ("routes", "route")]);
}

#[test]
fn modules_of_proto_form_no_cycle_and_the_model_knows_no_rules() {
    let used = imports(&sources(), "proto/src/");
    let rules: Vec<_> = used.iter().filter(|(user, other)| user == "model" && other != "injected_bug").collect();
    assert!(rules.is_empty(), "move the types that the model needs into it: {rules:?}");
    assert_no_cycle(used, &[("history", "model"), ("cluster", "history")]);
    assert_no_cycle(imports(&sources(), "proto/rules/src/"), &[("scheduling", "cluster"), ("core", "scheduling")]);
}

#[test]
fn blobs_are_stored_then_form_directories_and_are_then_transferred() {
    let sources = sources();
    let mut used = imports(&sources, "node/crates/blobs/src/");
    used.insert(("transfer".to_owned(), "directories".to_owned()));
    assert_no_cycle(used, &[("directories", "store"), ("transfer", "store")]);
    // This type has the methods of all layers.
    for source in sources.iter().filter(|it| it.path.contains("blobs/src/store/") && !it.path.ends_with("tests.rs")) {
        assert!(source.code().all(|(_, line)| !line.contains("BlobStore")), "{}", source.path);
    }
}

/// With these imports, one from an earlier phase to a later one would close a cycle.
#[test]
fn a_job_is_prepared_then_runs_and_is_then_collected() {
    let mut used = imports(&sources(), "node/crates/daemon/src/jobs/");
    used.insert(("running".to_owned(), "prepare".to_owned()));
    used.insert(("collect".to_owned(), "observe".to_owned()));
    assert_no_cycle(used, &[("observe", "running"), ("life", "observe"), ("life", "collect"), ("lifecycle", "life")]);
}

/// Which module directly in `folder` imports which other one. A name that the root of the folder imports or exports
/// counts as the module from which it comes.
fn imports(sources: &[Source], folder: &str) -> BTreeSet<(String, String)> {
    let (mut origins, mut used) = (BTreeMap::new(), Vec::new());
    let prefix = format!("crate::{}", folder.split("/src/").nth(1).unwrap_or_default().replace('/', "::"));
    for source in sources.iter().filter(|it| !it.path.ends_with("tests.rs") && !it.path.ends_with("test_support.rs")) {
        let Some(path) = source.path.strip_prefix(folder) else { continue };
        let code = Vec::from_iter(source.code().map(|(_, line)| line)).join("\n");
        let after = |start: &str| Vec::from_iter(code.split(start).skip(1).flat_map(paths));
        if ["lib.rs", "mod.rs"].contains(&path) {
            for import in after("use ") {
                let mut names =
                    words(import.trim_start_matches(&prefix).trim_start_matches("self::")).map(str::to_owned);
                let first = names.next();
                origins.extend(names.last().zip(first).filter(|(name, origin)| name != origin));
            }
            continue;
        }
        let to_root = "super::".repeat(path.trim_end_matches("/mod.rs").split('/').count());
        let first = |path: &str| words(path).next().unwrap_or_default().to_owned();
        used.extend([after(&prefix), after(&to_root)].concat().iter().map(|other| (first(path), first(other))));
    }
    let resolve = |name: &String| std::iter::successors(Some(name), |&name| origins.get(name)).take(8).last().cloned();
    used.into_iter()
        .filter_map(|(user, name)| Some((user, resolve(&name)?)))
        .filter(|(user, other)| user != other)
        .collect()
}

/// `expected` are imports that show that the check still finds them.
fn assert_no_cycle(mut used: BTreeSet<(String, String)>, expected: &[(&str, &str)]) {
    for &(user, other) in expected {
        assert!(used.contains(&(user.to_owned(), other.to_owned())), "the import of {other} by {user} was not found");
    }
    // An import is not part of a cycle if nothing imports its source, or if its target imports nothing.
    loop {
        let (users, targets): (BTreeSet<String>, BTreeSet<String>) = used.iter().cloned().unzip();
        let before = used.len();
        used.retain(|(user, other)| targets.contains(user) && users.contains(other));
        if used.len() == before {
            break;
        }
    }
    assert!(used.is_empty(), "these imports form a cycle; move what both sides need to a module below them: {used:?}");
}

/// The path at the start of `text`, or each path of a list such as `a::{b::{c, d}, e}`.
fn paths(text: &str) -> Vec<String> {
    let (mut found, mut open) = (Vec::new(), vec![String::new()]);
    for character in text.chars().chain([';']) {
        let depth = open.len() - 1;
        match character {
            '{' => open.push(String::new()),
            _ if character.is_alphanumeric() || "_:".contains(character) => open[depth].push(character),
            _ => {
                found.extend((!open[depth].is_empty() && !open[depth].ends_with(':')).then(|| open.concat()));
                if depth == 0 || character == ';' {
                    break;
                }
                open[depth].clear();
                open.truncate(depth + usize::from(character != '}'));
            }
        }
    }
    found
}

/// Cargo keeps other crates from reading texts. The event and the key of a record must stay public for the store.
#[test]
fn documents_are_read_and_written_through_collections() {
    let allowed = ["proto/src/history/", "proto/fixtures/", "node/crates/store/", "node/crates/daemon/src/records.rs"];
    let mut found = Vec::new();
    for source in sources()
        .iter()
        .filter(|it| !it.path.contains("tests") && !allowed.iter().any(|path| it.path.starts_with(path)))
    {
        let lines =
            source.code().filter(|(_, line)| line.contains("DocumentWritten") || line.contains("DocumentKey::new"));
        found.extend(lines.map(|(at, _)| format!("{}:{at}", source.path)));
    }
    assert_none("declare a `proto::Collection` instead", &found);
}

/// Other nodes declare this one dead if its heartbeats are late. An ordinary function cannot wait for another task.
#[test]
fn the_event_loop_waits_only_for_its_next_event() {
    let sources = sources();
    let files = sources.iter().filter(|source| source.path.starts_with("node/crates/daemon/src/actor/"));
    let waiting: Vec<&str> =
        files.flat_map(Source::code).filter_map(|(_, line)| words(line.split_once("async fn ")?.1).next()).collect();
    assert_eq!(waiting, ["run", "close"], "do slow work in a task that reports back to the loop");
}

/// What a job is and needs is typed. `stored_spec.rs` alone knows how that is stored among the variables.
#[test]
fn no_variable_of_the_node_is_put_into_a_specification() {
    let mut found = Vec::new();
    for source in sources().iter().filter(|source| source.path.contains("/src/") && !source.path.ends_with("tests.rs"))
    {
        let lines = source.code().filter(|(_, line)| {
            line.contains("spec.env.insert(") || (line.contains("spec.env") && line.contains("FNODE_"))
        });
        found.extend(lines.map(|(at, _)| format!("{}:{at}", source.path)));
    }
    assert_none("use a role or an option of the job instead", &found);
}

/// A name must be understandable without its module path. A name that many types share is not.
#[test]
fn few_types_share_a_name() {
    let sources = sources();
    let mut files: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let is_test = |path: &str| ["tests/", "tests.rs", "examples/"].iter().any(|part| path.contains(part));
    for source in sources.iter().filter(|source| !is_test(&source.path)) {
        for name in source.text.lines().filter_map(defined_type) {
            files.entry(name).or_default().insert(&source.path);
        }
    }
    assert!(files.contains_key("Core"), "this check no longer finds the types");
    files.retain(|_, paths| paths.len() > FILES_PER_TYPE_NAME_MAX);
    let found: Vec<String> = files.iter().map(|(name, paths)| format!("{name}: {paths:?}")).collect();
    assert_none("too many types have the same name; give each a name that says what it is", &found);
}

/// The name of the type or trait that `line` defines at the top level. Relies on rustfmt: other items are indented.
fn defined_type(line: &str) -> Option<&str> {
    let item = if line.starts_with("pub(") { line.split_once(") ")?.1 } else { line.trim_start_matches("pub ") };
    let (keyword, rest) = item.split_once(' ')?;
    words(rest).next().filter(|_| ["struct", "enum", "type", "trait"].contains(&keyword))
}

#[test]
fn nothing_unfinished_is_left() {
    let todo = concat!("todo", "!(");
    let dbg = concat!("dbg", "!(");
    let notes = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X")];
    let mut found = Vec::new();
    for source in &sources() {
        for (at, line) in source.text.lines().enumerate() {
            if line.contains(todo) || line.contains(dbg) || words(line).any(|word| notes.contains(&word)) {
                found.push(format!("{}:{}: {}", source.path, at + 1, line.trim()));
            }
        }
    }
    assert_none("unfinished", &found);
}

#[test]
fn every_file_has_a_header() {
    let missing: Vec<String> =
        sources().into_iter().filter(|source| !source.text.starts_with("//!")).map(|source| source.path).collect();
    assert_none("no `//!` header (what it owns, who calls it, what it never does)", &missing);
}

#[test]
fn architecture_names_only_what_exists() {
    let text = fs::read_to_string(root().join("ARCHITECTURE.md")).expect("the map of the project");
    let sources = sources();
    let known: BTreeSet<&str> = sources.iter().flat_map(|source| words(&source.text)).collect();
    let (files, mut missing, mut section) = (files(), Vec::new(), None);
    for line in text.lines() {
        let names = quoted(line);
        let folder = names.first().map(|name| root().join(name)).filter(|path| path.is_dir());
        if line.starts_with('#') {
            section.clone_from(&folder);
        }
        // A short path is below the folder of its row, or else below that of its heading.
        let base = folder.filter(|_| line.starts_with("| `")).or(section.clone()).unwrap_or_else(root);
        let links = line.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next()).map(str::to_owned);
        missing.extend(names.into_iter().chain(links).filter(|name| !exists(name, &known, &base, &files)));
    }
    assert_none("ARCHITECTURE.md names what is not there", &missing);
}

#[test]
fn design_pages_name_only_source_files_that_exist() {
    let sources = sources();
    let is_there = |name: &str| sources.iter().any(|source| Path::new(&source.path).ends_with(name));
    let mut missing = Vec::new();
    for entry in fs::read_dir(root().join("docs/design")).expect("the design pages") {
        let page = entry.expect("a folder that was just listed can be read").path();
        let names = quoted(&fs::read_to_string(&page).expect("a page of text"));
        let gone = names.iter().filter(|name| name.ends_with(".rs") && !name.contains('*') && !is_there(name));
        missing.extend(gone.map(|name| format!("{}: {name}", page.display())));
    }
    assert_none("these files do not exist", &missing);
}

/// Returns the text between backticks, outside of fenced blocks.
fn quoted(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut fenced = false;
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            fenced = !fenced;
        } else if !fenced {
            found.extend(line.split('`').skip(1).step_by(2).map(str::to_owned));
        }
    }
    found
}

/// Paths must exist; names of types and functions must occur in the source. Commands, formats and values are prose.
fn exists(name: &str, known: &BTreeSet<&str>, base: &Path, files: &[PathBuf]) -> bool {
    let is_path =
        name.contains('/') || [".rs", ".py", ".js", ".md", ".toml", ".html"].iter().any(|end| name.ends_with(end));
    // `SWEEP/best` and `/jobs` are no paths of files.
    let is_prose = name.contains(['*', '<', '{', ' ', ':'])
        || name.split_once('/').is_some_and(|(first, _)| !first.contains(char::is_lowercase));
    if is_path && !is_prose {
        return root().join(name).exists() || files.iter().any(|path| path.starts_with(base) && path.ends_with(name));
    }
    let symbol = name.trim_end_matches("()");
    let is_symbol = symbol.contains("::") && symbol.chars().all(|c| c.is_alphanumeric() || c == '_' || c == ':');
    let ours = !["std::", "tokio::", "libp2p::", "core::net"].iter().any(|foreign| symbol.starts_with(foreign));
    !(is_symbol && ours) || words(symbol).all(|word| known.contains(word))
}

#[test]
fn the_helpers_of_these_checks_work() {
    assert!(names_feature("use crate::cache::Cache;", "cache") && !names_feature("use blobs::cache;", "cache"));
    let lines = ["struct A;", "pub enum B {", "pub(in crate::a) type C<T> = T;", "    type D = u8;", "pub fn e() {"];
    assert_eq!(lines.map(defined_type), [Some("A"), Some("B"), Some("C"), None, None]);
    assert_eq!(paths("a::b(c)"), ["a::b"]);
    assert_eq!(paths("{a::{b, c}, d,\n}; e"), ["a::b", "a::c", "d"]);
    let source = |path: &str, text: &str| Source { path: format!("x/src/{path}"), text: text.to_owned() };
    let tested = "#[cfg(test)]\nmod tests;\nuse crate::Name;\n#[cfg(test)]\nmod more {\n    use crate::c;\n}\n";
    let sources = [source("lib.rs", "pub use b::{inner};\npub use inner::Name;"), source("a/mod.rs", tested)];
    assert_eq!(Vec::from_iter(imports(&sources, "x/src/")), [("a".to_owned(), "b".to_owned())]);
    assert_eq!(quoted("a `b::c` d\n```\n`no`\n```\n`proto/src`"), ["b::c", "proto/src"]);
    let known = BTreeSet::from(["Core", "step"]);
    let files = files();
    let exists = |name| exists(name, &known, &root().join("proto/rules/src"), &files);
    assert_eq!(["Core::step", "fnode start", "proto/src", "view.rs"].map(exists), [true; 4]);
    assert_eq!(["Core::leap", "proto/src/nothing.rs", "worker.rs"].map(exists), [false; 3]);
}
