//! The changed lines of the submitted files of two experiments, for `fnode job compare`.

use std::collections::BTreeMap;
use std::time::Duration;

use api::job::compare::ComparedFile;
use comfy_table::Color;
use proto::ByteSize;
use serde_json::Value;
use similar::TextDiff;

use crate::error::message;
use crate::output::Printer;
use client::error::ClientError;
use client::report::clean;
use client::report::counted;
use client::{Client, segment};

/// A larger file gets one line. Most of a notebook are outputs, which are not compared.
const TEXT_MAX: u64 = 1 << 20;
const NOTEBOOK_MAX: u64 = 16 << 20;
/// Number of equal lines around a change.
const CONTEXT: usize = 2;
/// After this time, the library stops searching for the shortest difference, and returns a longer one.
const SEARCH_MAX: Duration = Duration::from_secs(1);
/// What is shown below a table: the number of files, of lines of each, and of characters of a line.
const FILES_SHOWN: usize = 10;
const LINES_SHOWN: usize = 40;
const WIDTH_SHOWN: usize = 300;
const THE_REST: &str = "--lines shows all";

/// A file in both experiments.
type FileVersions<'a> = [Option<&'a ComparedFile>; 2];

/// The files of both experiments, those that were edited first. Unless `is_complete`, a long text is shortened.
pub(super) async fn text(
    client: &mut Client,
    files: [&[ComparedFile]; 2],
    is_complete: bool,
    output: Printer,
) -> Result<String, ClientError> {
    let mut by_name: BTreeMap<&str, FileVersions<'_>> = BTreeMap::new();
    for (side, files) in files.into_iter().enumerate() {
        for file in files {
            by_name.entry(&file.name).or_default()[side] = Some(file);
        }
    }
    let mut changed = Vec::from_iter(by_name.into_iter().filter(|(_, versions)| !is_same(versions)));
    changed.sort_by_key(|(_, versions)| versions.contains(&None));
    let count = if is_complete { changed.len() } else { changed.len().min(FILES_SHOWN) };
    let mut blocks = Vec::new();
    for (name, versions) in &changed[..count] {
        let (summary, lines) = match difference(client, *versions).await {
            Err(error @ ClientError::Refused(_)) if !is_complete => (message(&error), String::new()),
            found => found?,
        };
        let head = output.paint(&clean(&format!("{name}: {summary}"), &[]), Color::Yellow);
        blocks.push([vec![head], painted(&lines, is_complete, output)].concat().join("\n"));
    }
    if count < changed.len() {
        blocks.push(format!("({}; {THE_REST})", counted(changed.len() - count, "more file")));
    }
    Ok(blocks.join("\n\n"))
}

fn is_same(versions: &FileVersions<'_>) -> bool {
    let [one, other] = versions.map(|file| file.map(|file| (&file.content, &file.target, file.executable)));
    one == other
}

/// What has happened to a file, and its lines in the unified format.
async fn difference(client: &mut Client, [before, now]: FileVersions<'_>) -> Result<(String, String), ClientError> {
    let verb = match (before, now) {
        (None, _) => "added",
        (_, None) => "removed",
        (Some(before), Some(now)) if (&before.content, &before.target) == (&now.content, &now.target) => {
            let summary = if now.executable { "now executable" } else { "no longer executable" };
            return Ok((summary.to_owned(), String::new()));
        }
        _ => "edited",
    };
    let files = || [before, now].into_iter().flatten();
    let sizes = Vec::from_iter(files().map(|file| ByteSize(file.size_bytes).to_string())).join(" → ");
    if files().any(|file| file.size_bytes > if is_notebook(file) { NOTEBOOK_MAX } else { TEXT_MAX }) {
        return Ok((format!("{verb}, too large to show ({sizes})"), String::new()));
    }
    let (Some(mut old), Some(mut new)) = (read(client, before).await?, read(client, now).await?) else {
        return Ok((format!("{verb}, not text ({sizes})"), String::new()));
    };
    if old != new && old.contains("\r\n") && new.contains("\r\n") {
        // The ends of lines are only shown if they are the difference.
        let plain = [&old, &new].map(|text| text.replace("\r\n", "\n"));
        if plain[0] != plain[1] {
            [old, new] = plain;
        }
    }
    let diff = TextDiff::configure().timeout(SEARCH_MAX).diff_lines(old.as_str(), new.as_str());
    let lines = diff.unified_diff().context_radius(CONTEXT).to_string();
    let remark = match lines.is_empty() {
        true if files().any(is_notebook) => ", but not the sources of its cells",
        true if verb != "edited" => ", empty",
        _ => "",
    };
    Ok((format!("{verb}{remark}"), lines))
}

fn is_notebook(file: &ComparedFile) -> bool {
    file.path.ends_with(".ipynb")
}

/// The text of a file, which is empty if the file is missing. `None` if it is not text.
async fn read(client: &mut Client, file: Option<&ComparedFile>) -> Result<Option<String>, ClientError> {
    let Some(file) = file else { return Ok(Some(String::new())) };
    if !file.target.is_empty() {
        return Ok(Some(format!("link to {}\n", file.target)));
    }
    let bytes = client.get_bytes(&format!("/jobs/{}/bundle/{}", segment(&file.job), segment(&file.path))).await?;
    if bytes.contains(&0) {
        return Ok(None);
    }
    // Each byte that is not UTF-8 keeps its number, so that two such letters differ.
    let text: String =
        bytes.utf8_chunks().map(|part| format!("{}{}", part.valid(), part.invalid().escape_ascii())).collect();
    let text = if text.contains('\n') { text } else { text.replace('\r', "\r\n") };
    Ok(Some(if is_notebook(file) { sources_of_cells(&text).unwrap_or(text) } else { text }))
}

fn sources_of_cells(notebook: &str) -> Option<String> {
    let (notebook, mut text) = (serde_json::from_str::<Value>(notebook).ok()?, String::new());
    for cell in notebook["cells"].as_array()? {
        let source: String = match &cell["source"] {
            Value::Array(lines) => lines.iter().filter_map(Value::as_str).collect(),
            source => source.as_str()?.to_owned(),
        };
        text += &format!("# %% {}\n{source}\n", cell["cell_type"].as_str()?);
    }
    Some(text)
}

fn painted(lines: &str, is_complete: bool, output: Printer) -> Vec<String> {
    let all: Vec<&str> = lines.split_terminator('\n').collect();
    let count = if is_complete { all.len() } else { all.len().min(LINES_SHOWN) };
    let mut shown = Vec::new();
    for line in &all[..count] {
        let line = if is_complete { (*line).to_owned() } else { api::text::shortened(line, WIDTH_SHOWN) };
        let line = clean(&line, &['\t']);
        shown.push(match line.chars().next() {
            Some('+') => output.paint(&line, Color::Green),
            Some('-') => output.paint(&line, Color::Red),
            Some('@') => output.paint(&line, Color::Cyan),
            _ => line,
        });
    }
    shown.extend((count < all.len()).then(|| format!("({}; {THE_REST})", counted(all.len() - count, "more line"))));
    shown
}
