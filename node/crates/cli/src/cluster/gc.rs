//! `fnode gc`: frees disk space, and shows what takes the rest.

use comfy_table::Cell;
use proto::ByteSize;

use crate::args::GcArgs;
use crate::exit::Exit;
use crate::output::question::confirmed;
use crate::output::{Printer, table};
use api::{CollectRequest, Collected};
use client::Client;
use client::error::ClientError;
use client::report::counted;

pub(crate) async fn gc(mut client: Client, args: &GcArgs, output: Printer) -> Result<Exit, ClientError> {
    let mut request = CollectRequest {
        older_than_s: args.older_than.map_or(0, |age| age.as_secs().max(1)),
        max_bytes: args.max_size.map(|size| size.0),
        keep_last_copies: false,
        dry_run: args.dry_run,
    };
    let has_limit = args.older_than.is_some() || args.max_size.is_some();
    if has_limit && !args.dry_run && !args.yes {
        let would: Collected = client.post("/gc", &CollectRequest { dry_run: true, ..request.clone() }).await?;
        // Nobody is asked then, and another node may remove its copy at the same moment.
        request.keep_last_copies = would.last_copies == 0;
        if would.last_copies > 0 && !confirmed(&format!("{} Remove them?", last_copies(&would)))? {
            let what = format!("nothing was removed: {}", last_copies(&would).trim_end_matches('.'));
            return Err(ClientError::usage(what, "use --yes to remove them, or protect jobs with fnode job keep"));
        }
    }
    let collected: Collected = client.post("/gc", &request).await?;
    output.finish(&collected, text)
}

/// A sentence about files that would be lost.
fn last_copies(collected: &Collected) -> String {
    let Collected { last_copies, last_copies_bytes, .. } = collected;
    let (files, have) = (counted(*last_copies, "file"), if *last_copies == 1 { "is" } else { "are" });
    format!("{files} of ended jobs ({}) {have} on no other reachable node.", ByteSize(*last_copies_bytes))
}

fn text(collected: &Collected) -> String {
    let verb = if collected.dry_run { "would free" } else { "freed" };
    let size = ByteSize(collected.freed_bytes + collected.environments_bytes);
    let of_jobs = match collected.named_blobs {
        0 => String::new(),
        count => format!(" ({count} of jobs, versions or the cache)"),
    };
    let files = counted(collected.blobs, "file");
    let environments = counted(collected.environments, "Python environment");
    let mut text = format!("{verb} {size}: {files}{of_jobs}, {environments}\n");
    if collected.last_copies > 0 {
        text += &format!("{}\n", last_copies(collected));
    }
    if collected.expired_jobs > 0 {
        let verb = if collected.dry_run { "would expire" } else { "expired" };
        text += &format!("{} {verb}; copies that are left are not repaired\n", counted(collected.expired_jobs, "job"));
    }
    if collected.moving > 0 {
        text += &format!(
            "{} can go when other nodes have confirmed their copies\n",
            counted(collected.moving, "more item")
        );
    }
    if !collected.erased_on.is_empty() {
        text += &format!("erased what was deleted from the disks of {}\n", collected.erased_on.join(", "));
    } else if collected.erasure_pending.is_empty() && !collected.dry_run {
        text += "no node has deleted data left to erase\n";
    }
    text.extend(collected.erasure_pending.iter().map(|line| format!("deleted data may be left: {line}\n")));
    let row = |what: &str, bytes| vec![Cell::new(what), Cell::new(ByteSize(bytes))];
    let parts = collected.disk.iter().map(|part| row(&part.what, part.bytes));
    let free = row("free on the disk", collected.disk_free_bytes);
    text + "\n"
        + &table(&["on the disk", "size"], parts.chain([free]))
        + "\n\nfiles that were used in the last ten minutes are kept; environments are kept for 30 days, see --older-than"
}
