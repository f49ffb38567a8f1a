//! Runs the examples of the documentation as a reader would, and compares what they print.
//!
//! In a page, a block ```` ```console ```` holds commands after `$ ` and some of the lines that they print, in order. A block
//! ```` ```python train.py ```` is the contents of that file. All blocks of a page run in one shell. Times, sizes, numbers
//! and ids may differ. Other blocks, such as ```` ```sh ````, are not run, but their commands and options must
//! exist, like those in the text.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::lab::{binary, processes};

/// Printed before and after each command of a page.
const MARK: &str = "@@ example";
/// Seconds that a page may take.
const PAGE_MAX_S: &str = "150";

/// One command of a page, with the lines that the page shows below it.
struct Example {
    command: String,
    expected: Vec<String>,
}

/// The examples of a page. Files that it shows are written by commands of their own.
fn examples(page: &str) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let Some(info) = line.strip_prefix("```") else { continue };
        let block: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
        match info.split_once(' ') {
            None if info == "console" => examples.extend(block.iter().fold(Vec::new(), add_line)),
            Some((_, file)) => {
                let command = format!("cat > '{file}' <<'END_OF_FILE'\n{}\nEND_OF_FILE", block.join("\n"));
                examples.push(Example { command, expected: Vec::new() });
            }
            None => {}
        }
    }
    examples
}

fn add_line(mut examples: Vec<Example>, line: &&str) -> Vec<Example> {
    match (line.strip_prefix("$ "), examples.last_mut()) {
        (Some(command), _) => examples.push(Example { command: command.to_owned(), expected: Vec::new() }),
        (None, Some(example)) if *line != "…" => example.expected.push((*line).to_owned()),
        _ => {}
    }
    examples
}

/// A printed line without what differs from run to run: ids, numbers, units and the width of columns.
fn shape(line: &str) -> String {
    let is_id = |word: &str| word.len() >= 8 && word.chars().all(|c| c.is_ascii_hexdigit() || "-/()".contains(c));
    let is_amount = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
    let words = line.split_whitespace().map(|word| match word {
        _ if is_id(word.trim_matches(['(', ')'])) => "ID".to_owned(),
        _ if is_amount(word) => "N".to_owned(),
        _ => word.to_owned(),
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Runs all examples of a page and returns, for each, its exit code and what it printed.
fn run(examples: &[Example], home: &Path) -> Vec<(String, String)> {
    let mut script = "mkdir -p project && cd project\n".to_owned();
    for example in examples {
        script += &format!("{{ {}\n}} 2>&1\necho \"{MARK} $?\"\n", example.command);
    }
    let programs = binary::fnode().parent().expect("a directory").display();
    let path = format!("{programs}:{}", std::env::var("PATH").unwrap_or_default());
    let output = Command::new("timeout")
        .args(["--kill-after=5", PAGE_MAX_S, "bash", "-c", &script])
        .current_dir(home)
        .env_clear()
        .envs([("HOME", home.as_os_str()), ("PATH", path.as_ref()), ("USER", "ada".as_ref())])
        .env(processes::MARK, home)
        // The pages use the usual ports; here several of them run at a time.
        .envs([("FNODE_LISTEN", "127.0.0.1:0"), ("FNODE_API", "0"), ("FNODE_MDNS", "false")])
        .stdin(Stdio::null())
        .output()
        .expect("bash and timeout");
    processes::kill(home, |_| true);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut results = Vec::new();
    let mut printed = String::new();
    for line in text.lines() {
        match line.split_once(MARK) {
            Some((last, code)) => results.push((code.trim().to_owned(), std::mem::take(&mut printed) + last)),
            None => printed += &format!("{line}\n"),
        }
    }
    assert_eq!(results.len(), examples.len(), "not all examples ran within {PAGE_MAX_S} s: {text}");
    results
}

/// Runs a page. `needs_node`: it assumes that a node runs.
fn check(page: &str, needs_node: bool) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{page}: {error}"));
    let mut all = examples(&text);
    assert!(!all.is_empty(), "{page} has no example");
    if needs_node {
        let command = "fnode start --detach --name alpha".to_owned();
        all.insert(0, Example { command, expected: Vec::new() });
    }
    let home = tempfile::Builder::new().prefix("fnode-docs-").tempdir().expect("a temporary directory");
    let mut wrong = Vec::new();
    for (example, (code, printed)) in all.iter().zip(run(&all, home.path())) {
        let mut shapes = printed.lines().map(shape);
        let missing = example.expected.iter().find(|line| !shapes.any(|printed| printed.starts_with(&shape(line))));
        if code != "0" || missing.is_some() {
            let missing = missing.map_or(String::new(), |line| format!("\nnot printed: {line}"));
            wrong.push(format!("$ {}\nexit code {code}{missing}\nprinted:\n{printed}", example.command));
        }
    }
    assert!(wrong.is_empty(), "{page}:\n{}", wrong.join("\n"));
}

#[test]
fn the_examples_of_the_front_page_work() {
    check("README.md", false);
}

#[test]
fn the_examples_about_installation_work() {
    check("docs/install.md", false);
}

#[test]
fn the_examples_about_jobs_work() {
    check("docs/jobs.md", true);
}

#[test]
fn the_examples_about_tracking_work() {
    check("docs/tracking.md", true);
}

#[test]
fn the_examples_about_stages_work() {
    check("docs/stages.md", true);
}

#[test]
fn the_examples_about_sweeps_work() {
    check("docs/sweeps.md", true);
}

#[test]
fn the_examples_about_sweeps_in_python_work() {
    check("docs/sweeps-python.md", true);
}

#[test]
fn the_examples_about_configuration_work() {
    check("docs/configuration.md", true);
}

/// The arguments of each call of `fnode` in the shell blocks and between the backticks of a page.
fn calls(page: &str) -> Vec<Vec<&str>> {
    let mut code: Vec<&str> = Vec::new();
    for (at, part) in page.split("```").enumerate() {
        match part.split_once('\n') {
            _ if at % 2 == 0 => code.extend(part.split('`').skip(1).step_by(2)),
            Some(("sh", block)) => code.extend(block.lines()),
            Some(("console", block)) => code.extend(block.lines().filter_map(|line| line.strip_prefix("$ "))),
            _ => {}
        }
    }
    let commands = code.into_iter().flat_map(|line| line.split(" #").take(1)).flat_map(|line| line.split(['|', ';']));
    let arguments = commands.filter_map(|command| command.trim().trim_start_matches("sudo ").strip_prefix("fnode "));
    arguments.map(|text| text.split_whitespace().take_while(|word| *word != "--").collect()).collect()
}

/// The first command or option of a call that the program does not have. `helps` keeps the help texts of commands.
fn unknown_word<'a>(helps: &mut BTreeMap<String, Option<String>>, call: &[&'a str]) -> Option<&'a str> {
    let print_help = |path: &[&str]| {
        let output = Command::new(binary::fnode()).args(path).arg("--help").output().expect("the program");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let mut help_of = |path: &[&str]| helps.entry(path.join(" ")).or_insert_with(|| print_help(path)).clone();
    let (mut path, mut help) = (Vec::new(), help_of(&[]).expect("the help of fnode"));
    for &word in call {
        if word.starts_with("--") {
            if !help.split([' ', '\n', '[', ',']).any(|known| known == word) {
                return Some(word);
            }
        } else if help.contains("\nCommands:") && word.chars().all(|c| c.is_ascii_lowercase()) {
            path.push(word);
            let Some(below) = help_of(&path) else { return Some(word) };
            help = below;
        }
    }
    None
}

#[test]
fn all_commands_and_options_that_the_pages_name_exist() {
    let mut helps = BTreeMap::new();
    assert_eq!(unknown_word(&mut helps, &["job", "rerun", "first", "--fresh"]), None);
    assert_eq!(unknown_word(&mut helps, &["job", "rerun", "first", "--stale"]), Some("--stale"));
    assert_eq!(unknown_word(&mut helps, &["job", "repeat"]), Some("repeat"));
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let docs = std::fs::read_dir(root.join("docs")).expect("the pages").map(|entry| entry.expect("a page").path());
    let mut wrong = Vec::new();
    for path in docs.filter(|path| path.is_file()).chain([root.join("README.md")]) {
        let page = std::fs::read_to_string(&path).expect("a page of text");
        for call in calls(&page) {
            wrong.extend(unknown_word(&mut helps, &call).map(|word| format!("{}: {word} in {call:?}", path.display())));
        }
    }
    assert!(wrong.is_empty(), "fnode does not know:\n{}", wrong.join("\n"));
}

#[test]
fn ids_and_numbers_are_ignored_when_lines_are_compared() {
    assert_eq!(shape("job      01a1fd08-649f-753d (8 jobs)"), "job ID (8 jobs)");
    assert_eq!(shape("epoch 0  loss 0.844"), "epoch N loss N");
    assert_eq!(shape("trained on alpha"), "trained on alpha");
}
