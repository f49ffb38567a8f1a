//! `fnode cache`: shows and removes cached results.

pub(crate) mod verify;
mod why;

use comfy_table::Cell;
use proto::ByteSize;

use super::args::{CacheCommand, CacheGcArgs, CacheListArgs, CachePurgeArgs};
use super::exit::Exit;
use super::output::{Printer, fields, print_done, table};
use crate::output::time::{ago, date, length, now_unix_ms};
use api::Done;
use api::cache::{
    CacheCollectRequest, CacheCollected, CacheEntries, CacheEntryInfo, CacheKeepRequest, CachePurgeRequest,
    CachePurged, CacheStats,
};
use client::error::ClientError;
use client::report::counted;
use client::{Client, segment};
use verify::verify;

/// Number of digits of a key in tables. They identify the key.
const KEY_DIGITS: usize = 12;

pub(crate) async fn cache(mut client: Client, command: CacheCommand, output: Printer) -> Result<Exit, ClientError> {
    match command {
        CacheCommand::Stats => {
            let stats: CacheStats = client.get("/cache/stats").await?;
            output.print(&stats, stats_text)?;
        }
        CacheCommand::List(mut args) => {
            args.of = args.of.completed(&mut client).await?;
            let entries: CacheEntries = client.get(&list_path(&args)).await?;
            output.print(&entries, |entries| list_text(&entries.entries))?;
        }
        CacheCommand::Show(args) => {
            let entry: CacheEntryInfo = client.get(&format!("/cache/entries/{}", segment(&args.key))).await?;
            output.print(&entry, entry_text)?;
        }
        CacheCommand::Why(args) => why::why(&mut client, &args.key, output).await?,
        CacheCommand::Verify(args) => return verify(client, args, output).await,
        CacheCommand::Keep(args) => {
            let path = format!("/cache/entries/{}/keep", segment(&args.key));
            let done: Done = client.post(&path, &CacheKeepRequest { kept: !args.undo }).await?;
            return print_done(&done, output);
        }
        CacheCommand::Purge(CachePurgeArgs { key: Some(key), .. }) => {
            let path = format!("/cache/entries/{}", segment(&key));
            let done: Done = client.delete(&path).await?;
            return print_done(&done, output);
        }
        CacheCommand::Purge(args) => {
            let purged: CachePurged = client.post("/cache/purge", &purge_request(args)).await?;
            output.print(&purged, |purged| {
                let verb = if purged.dry_run { "would remove" } else { "removed" };
                format!(
                    "{verb} {} of {} from every node",
                    counted(purged.entries, "cached result"),
                    ByteSize(purged.bytes)
                )
            })?;
        }
        CacheCommand::Gc(CacheGcArgs { max_size, dry_run }) => {
            let request = CacheCollectRequest { max_bytes: max_size.0, dry_run };
            let collected: CacheCollected = client.post("/cache/gc", &request).await?;
            output.print(&collected, |collected| {
                let verb = if collected.dry_run { "would remove" } else { "removed" };
                let entries = counted(collected.entries, "cached result");
                format!("{verb} {entries} of {} from this node", ByteSize(collected.freed_bytes))
            })?;
        }
    }
    Ok(Exit::Done)
}

fn purge_request(args: CachePurgeArgs) -> CachePurgeRequest {
    CachePurgeRequest {
        function: args.function.unwrap_or_default(),
        project: args.project.unwrap_or_default(),
        user: args.user.unwrap_or_default(),
        dry_run: args.dry_run,
    }
}

fn list_path(args: &CacheListArgs) -> String {
    let mut path = format!("/cache/entries?limit={}", args.limit);
    for (name, value) in [("function", &args.function), ("project", &args.of.project), ("user", &args.of.user)] {
        if let Some(value) = value {
            path.push_str(&format!("&{name}={}", segment(value)));
        }
    }
    path
}

fn reused_text(reused: &[api::cache::CacheHits]) -> String {
    match reused.iter().map(|it| it.hits).sum::<u64>() {
        0 => String::new(),
        count => format!("{count}, which saved {}", length(reused.iter().map(|it| it.saved_ms).sum())),
    }
}

fn stats_text(stats: &CacheStats) -> String {
    let results = format!("{} of {}, {} to compute", stats.entries, ByteSize(stats.bytes), length(stats.took_ms));
    let mut text = fields(&[
        ("results", if stats.entries == 0 { "none of functions".to_owned() } else { results }),
        ("on this node", format!("{} of {}", stats.here_entries, ByteSize(stats.here_bytes))),
        ("never evicted", stats.kept_entries.to_string()),
        ("saved", length(stats.hits.iter().chain(&stats.reused_jobs).map(|hits| hits.saved_ms).sum())),
        ("reused jobs", reused_text(&stats.reused_jobs)),
    ]);
    if !stats.uses.is_empty() {
        let rows = stats.uses.iter().map(|used| {
            vec![
                Cell::new(&used.project),
                Cell::new(&used.user),
                Cell::new(used.entries),
                Cell::new(ByteSize(used.bytes)),
                Cell::new(length(used.took_ms)),
            ]
        });
        text = text + "\n" + &table(&["project", "user", "results", "size", "to compute"], rows);
    }
    if !stats.hits.is_empty() {
        let rows = stats.hits.iter().map(|hits| {
            [&hits.project, &hits.user]
                .map(Cell::new)
                .into_iter()
                .chain([Cell::new(hits.hits), Cell::new(length(hits.saved_ms))])
                .collect()
        });
        text = text + "\n\n" + &table(&["project", "user", "found", "saved"], rows);
    }
    if !stats.silent.is_empty() {
        let names: Vec<&str> = stats.silent.iter().map(|node| node.name.as_str()).collect();
        text = text
            + "\n\n"
            + "the time saved on "
            + &names.join(", ")
            + " is missing, because these nodes did not respond";
    }
    text
}

fn list_text(entries: &[CacheEntryInfo]) -> String {
    if entries.is_empty() {
        return "no cached results".to_owned();
    }
    let now = now_unix_ms();
    let rows = entries.iter().map(|entry| {
        vec![
            Cell::new(short(&entry.key)),
            Cell::new(&entry.function),
            Cell::new(&entry.project),
            Cell::new(&entry.user),
            Cell::new(&entry.node.name),
            Cell::new(ByteSize(entry.bytes)),
            Cell::new(length(entry.took_ms)),
            Cell::new(format!("{} ago", ago(entry.made_unix_ms, now))),
            Cell::new(if entry.is_here { "yes" } else { "" }),
            Cell::new(if entry.is_kept { "yes" } else { "" }),
        ]
    });
    table(&["key", "function", "project", "user", "made by", "size", "took", "made", "here", "kept"], rows)
}

fn short(key: &str) -> &str {
    key.get(..KEY_DIGITS).unwrap_or(key)
}

fn entry_text(entry: &CacheEntryInfo) -> String {
    fields(&[
        ("key", entry.key.clone()),
        ("function", entry.function.clone()),
        ("project", entry.project.clone()),
        ("user", entry.user.clone()),
        ("made", format!("{}, on {}", date(entry.made_unix_ms), entry.node.name)),
        ("took", length(entry.took_ms)),
        ("size", ByteSize(entry.bytes).to_string()),
        ("expires", entry.expires_unix_ms.map_or_else(|| "never".to_owned(), date)),
        ("on this node", if entry.is_here { "yes" } else { "no" }.to_owned()),
        ("never evicted", if entry.is_kept { "yes" } else { "no" }.to_owned()),
    ])
}
