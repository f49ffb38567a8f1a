//! The task that SkyPilot gets for a machine, and the meaning of its states.

use rules::pool::Pool;
use serde_json::{Deserializer, Value, json};

pub(super) fn task(pool: &Pool, program: &str, ticket: &str, command: &str) -> Value {
    let (cpus, memory_gb) = (pool.cpu_milli.div_ceil(1_000), pool.memory.0.div_ceil(1 << 30));
    json!({
        "resources": {"cpus": format!("{cpus}+"), "memory": format!("{memory_gb}+")},
        "file_mounts": {"~/.fnode-pool/fnode": program, "~/.fnode-pool/ticket": ticket},
        "run": format!("set -- ~/.fnode-pool/fnode ~/.fnode-pool/ticket; chmod 700 \"$1\"; chmod 600 \"$2\"; {command}"),
    })
}

/// Converts what `sky status` prints to the lines of a list command. Versions without JSON print a table.
pub(super) fn machines(status: &str) -> String {
    // Notes about its server may come first.
    let starts = status.match_indices('[').map(|(at, _)| at).filter(|&at| at == 0 || status[..at].ends_with('\n'));
    let mut parsed = starts.filter_map(|at| Deserializer::from_str(&status[at..]).into_iter::<Vec<Value>>().next());
    let of_record = |record: &Value| {
        let text = |key: &str| record[key].as_str().unwrap_or_default();
        let state = if text("init_kind") == "unhealthy" { "UNHEALTHY" } else { text("status") };
        line(text("name"), &[state], &text("init_status_reason").replace('\n', " "))
    };
    let of_row = |row: &str| Vec::from_iter(row.split_whitespace()).split_first().map(|(id, rest)| line(id, rest, ""));
    match parsed.find_map(Result::ok) {
        Some(records) => records.iter().map(of_record).collect(),
        None => status.lines().filter_map(of_row).collect(),
    }
}

fn line(name: &str, words: &[&str], reason: &str) -> String {
    let state = words.iter().find_map(|&word| match word {
        "INIT" | "PENDING" if reason.is_empty() => Some("pending it is being provisioned".to_owned()),
        "INIT" | "PENDING" => Some(format!("pending {reason}")),
        "STOPPED" | "AUTOSTOPPING" | "UNHEALTHY" => Some(format!("failed {word} {reason}")),
        _ => None,
    });
    format!("{name} {}\n", state.unwrap_or_default())
}
