//! `fnode config show` and `fnode limit`: the settings of the running node, and the resources that it offers.

use comfy_table::Cell;

use crate::args::LimitArgs;
use crate::exit::Exit;
use crate::output::{Printer, print_done, say, table};
use api::node::{LimitRequest, SettingInfo, SettingsInfo};
use client::Client;
use client::error::ClientError;

/// Prints the settings of the running daemon. `next` are those of a daemon that would be started now without options.
pub(crate) async fn show(mut client: Client, next: Vec<SettingInfo>, output: Printer) -> Result<Exit, ClientError> {
    let settings = match client.get::<SettingsInfo>("/settings").await {
        Ok(running) => with_changes(running.settings, &next),
        Err(ClientError::NoDaemon(_)) => {
            if !output.is_json() {
                say("fnode: no daemon is running; these are the settings for the next start");
            }
            next
        }
        Err(error) => return Err(error),
    };
    output.finish(&settings, |settings| text(settings))
}

/// Adds the values that a restart would change. Options of the command line are not compared, because the next start
/// may have them, too.
fn with_changes(mut running: Vec<SettingInfo>, next: &[SettingInfo]) -> Vec<SettingInfo> {
    for setting in running.iter_mut().filter(|setting| !setting.origin.starts_with("--")) {
        let next = next.iter().find(|next| next.name == setting.name && next.value != setting.value);
        setting.after_restart = next.map(|next| next.value.clone());
    }
    running
}

fn text(settings: &[SettingInfo]) -> String {
    let has_changes = settings.iter().any(|setting| setting.after_restart.is_some());
    let titles = ["name", "value", "from", "after a restart"];
    let rows = settings.iter().map(|SettingInfo { name, value, origin, after_restart }| {
        let mut row = vec![Cell::new(name), Cell::new(value), Cell::new(origin)];
        if has_changes {
            row.push(Cell::new(after_restart.as_deref().unwrap_or_default()));
        }
        row
    });
    table(if has_changes { &titles } else { &titles[..3] }, rows)
}

pub(crate) async fn limit(mut client: Client, args: &LimitArgs, output: Printer) -> Result<Exit, ClientError> {
    let request = LimitRequest {
        reset: args.reset,
        cpu_milli: args.cpus,
        memory_bytes: args.memory.map(|memory| memory.0),
        gpus: args.gpus,
    };
    print_done(&client.post("/limits", &request).await?, output)
}
