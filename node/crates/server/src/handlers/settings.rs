//! Handlers for the settings of the answering node, and for the resources that it offers.

use axum::Json;
use daemon::NodeHandle;
use proto::ByteSize;

use crate::Api;
use crate::done::{To, done};
use crate::error::{ApiResult, ValidJson};
use crate::explain::cpus;
use api::Done;
use api::error::ErrorBody;
use api::node::{LimitRequest, SettingInfo, SettingsInfo};
use exec::inventory::Caps;

/// Source of values that were changed while the daemon runs.
const LIMIT_ORIGIN: &str = "fnode limit";

pub(crate) async fn show(api: Api) -> Json<SettingsInfo> {
    let (at_start, now) = api.node.jobs().limits();
    let changed = [
        ("cpus", at_start.cpu_milli != now.cpu_milli, now.cpu_milli.map(cpus)),
        ("memory", at_start.memory != now.memory, now.memory.map(|memory| memory.to_string())),
        ("gpus", at_start.gpus != now.gpus, now.gpus.map(|gpus| gpus.to_string())),
    ];
    let mut settings = api.facts.settings.clone();
    for (name, _, value) in changed.into_iter().filter(|(_, is_changed, _)| *is_changed) {
        if let Some(setting) = settings.iter_mut().find(|setting| setting.name == name) {
            let value = value.unwrap_or_else(|| "all".to_owned());
            *setting = SettingInfo { value, origin: LIMIT_ORIGIN.to_owned(), ..setting.clone() };
        }
    }
    Json(SettingsInfo { settings })
}

pub(crate) async fn limit(node: NodeHandle, ValidJson(request): ValidJson<LimitRequest>) -> ApiResult<Done> {
    if request == LimitRequest::default() {
        return Err(
            ErrorBody::bad_input("the request changes nothing", "use --cpus, --memory, --gpus or --reset").into()
        );
    }
    let (at_start, now) = node.jobs().limits();
    let before = if request.reset { at_start } else { now };
    let limits = Caps {
        cpu_milli: request.cpu_milli.or(before.cpu_milli),
        memory: request.memory_bytes.map(ByteSize).or(before.memory),
        gpus: request.gpus.or(before.gpus),
    };
    let offered = node.jobs().limit(limits).await?;
    let text = format!(
        "{} offers {} CPUs, {} memory and {} GPUs until it is started again; running jobs continue",
        node.name(),
        cpus(offered.cpu_milli),
        offered.memory,
        offered.gpus.len()
    );
    Ok(done("limit", To::Node(node.me()), text))
}
