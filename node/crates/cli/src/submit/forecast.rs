//! The dry run of work that uses the cache. The node says what would run, and why.

use api::forecast::{Forecast, ForecastAction, ForecastRequest, Forecasts};
use comfy_table::Cell;
use serde::Serialize;

use crate::exit::Exit;
use crate::output::{Printer, table};
use client::Client;
use client::error::ClientError;

#[derive(Serialize)]
struct WithForecast<T> {
    #[serde(flatten)]
    preview: T,
    forecast: Vec<Forecast>,
}

/// Prints the `preview` of a dry run, or its `text`, followed by the forecast.
pub(crate) async fn finish(
    mut client: Client,
    request: &ForecastRequest,
    (preview, text): (impl Serialize, String),
    output: Printer,
) -> Result<Exit, ClientError> {
    let Forecasts { forecast } = client.post("/forecasts", request).await?;
    output.finish(&WithForecast { preview, forecast }, |all| {
        format!("{}\n\n{}", text.trim_end(), table(&["name", "would", "why"], all.forecast.iter().map(row)))
    })
}

fn row(line: &Forecast) -> Vec<Cell> {
    let action = match (line.action, line.reused_from.len() as u64) {
        (ForecastAction::Reuse, _) => "be reused".to_owned(),
        (ForecastAction::Run, 0) => "run".to_owned(),
        (ForecastAction::Run, reused) => format!("run {} and reuse {reused}", line.jobs - reused),
        (ForecastAction::Wait, _) => "wait".to_owned(),
        (ForecastAction::Skip, _) => "be skipped".to_owned(),
        (ForecastAction::Unknown, _) => "perhaps run".to_owned(),
    };
    [if line.name.is_empty() { "-" } else { &line.name }, &action, &line.reason].map(Cell::new).into()
}
