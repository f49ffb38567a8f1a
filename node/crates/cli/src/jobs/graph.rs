//! `fnode job graph`: shows the stages of a job as a table, or as a graph for Graphviz. The Python package writes
//! them to an artifact (`node/sdk/foundations/_stages/record.py`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use comfy_table::Cell;
use serde::{Deserialize, Serialize};

use crate::args::GraphArgs;
use crate::exit::Exit;
use crate::output::time::length;
use crate::output::{Printer, table};
use api::error::{ErrorBody, ErrorCode};
use api::job::{JobDetails, JobLine, JobStatus};
use client::error::ClientError;
use client::find_job::find_job;
use client::{Client, segment};

/// Name of the artifact.
const ARTIFACT: &str = "foundations_stages.json";
/// State of a stage that never ran, although its job has ended.
const NOT_RUN: &str = "not run";

/// The stages of a job. Unknown fields of newer packages are preserved for the JSON output.
#[derive(Debug, Serialize, Deserialize)]
struct Graph {
    runs: Vec<GraphRun>,
    #[serde(flatten)]
    more: serde_json::Map<String, serde_json::Value>,
}

#[derive(Debug, Serialize, Deserialize)]
struct GraphRun {
    /// The stages in the order in which they ran.
    stages: Vec<GraphStage>,
    #[serde(flatten)]
    more: serde_json::Map<String, serde_json::Value>,
}

#[derive(Debug, Serialize, Deserialize)]
struct GraphStage {
    uuid: String,
    name: String,
    state: String,
    /// Stages whose results this stage uses.
    needs: Vec<String>,
    node: Option<String>,
    /// The part of the job that runs the stage.
    #[serde(default)]
    job: Option<String>,
    #[serde(default)]
    started_unix_ms: Option<u64>,
    /// Whether the result was in the cache. `None` if the stage does not use the cache.
    hit: Option<bool>,
    seconds: Option<f64>,
    /// Original duration of a stage whose result was in the cache.
    #[serde(default)]
    saved_seconds: f64,
    #[serde(flatten)]
    more: serde_json::Map<String, serde_json::Value>,
}

/// A stage with its number in the table. Numbers start at 1 and continue over all runs of the job.
struct Numbered<'a> {
    number: usize,
    stage: &'a GraphStage,
    needs: Vec<usize>,
}

pub(crate) async fn graph(mut client: Client, args: &GraphArgs, output: Printer) -> Result<Exit, ClientError> {
    let id = find_job(&mut client, &args.job).await?;
    let job: JobDetails = client.get(&format!("/jobs/{}", segment(&id))).await?;
    let none = || {
        let message = format!("job {} has no stages", job.line.id);
        ClientError::Refused(ErrorBody::new(ErrorCode::NotFound, message, "see fnode job show"))
    };
    if !job.artifacts.iter().any(|artifact| artifact.key == ARTIFACT) {
        return Err(none());
    }
    let mut graph: Graph = client.get(&format!("/jobs/{}/artifacts/{ARTIFACT}", segment(&job.line.id))).await?;
    let parts = parts_of(&mut client, &job.line.id).await?;
    update_states(&mut graph, &job.line, &parts);
    if output.is_json() {
        output.print_json(&graph)?;
        return Ok(Exit::Done);
    }
    let stages = numbered(&graph);
    let text = if args.dot { dot(&stages) } else { lines(&stages, output) + "\n" };
    output.write_text(&text)?;
    Ok(Exit::Done)
}

/// The newest part of the job for each stage, by the uuid of the stage. The name of a part is `FUNCTION UUID/RUN`.
async fn parts_of(client: &mut Client, job: &str) -> Result<BTreeMap<String, JobLine>, ClientError> {
    let mut parts = BTreeMap::new();
    for part in client.all_jobs("/jobs", &[("parent", job), ("all", "true")]).await? {
        let uuid = part.name.rsplit_once(' ').and_then(|(_, stage)| stage.split('/').next()).unwrap_or_default();
        parts.entry(uuid.to_owned()).or_insert(part);
    }
    Ok(parts)
}

/// Updates the states in the artifact with what the cluster knows about the job and its parts. The artifact is only
/// written from time to time, and not after the job was stopped.
fn update_states(graph: &mut Graph, job: &JobLine, parts: &BTreeMap<String, JobLine>) {
    let stages = graph.runs.iter().flat_map(|run| &run.stages);
    let ended = stages.filter(|stage| matches!(stage.state.as_str(), "completed" | "failed"));
    // A stage can run several times.
    let ended: BTreeSet<String> = ended.filter_map(|stage| stage.job.clone()).collect();
    for stage in graph.runs.iter_mut().flat_map(|run| &mut run.stages) {
        let part = parts.get(&stage.uuid).filter(|part| !ended.contains(&part.id));
        match (stage.state.as_str(), part) {
            ("completed" | "failed", _) => continue,
            // No node accepted the part in time, so the job runs the stage itself.
            ("running" | "stopped", _) if stage.job.is_none() => {}
            (_, None) => {}
            (_, Some(part)) => take_part(stage, part),
        }
        match (stage.state.as_str(), job.state) {
            ("completed" | "failed" | "stopped", _) => {}
            // If the job waits for a new node, the stages that it ran itself are lost.
            ("running", JobStatus::Queued) if stage.job.is_none() => stage.state = "waiting".to_owned(),
            ("running", state) if state.is_final() => {
                stage.state = "stopped".to_owned();
                stage.seconds = stage.seconds.or_else(|| seconds(stage.started_unix_ms, job.ended_unix_ms));
            }
            (_, state) if state.is_final() => stage.state = NOT_RUN.to_owned(),
            _ => {}
        }
    }
}

fn take_part(stage: &mut GraphStage, part: &JobLine) {
    stage.job = Some(part.id.clone());
    let state = match (part.state, part.started_unix_ms) {
        (JobStatus::Queued, _) => "submitted",
        // The part was stopped before a node accepted it.
        (JobStatus::Stopped, None) => "waiting",
        (state, _) => state.as_str(),
    };
    stage.state = state.to_owned();
    // Before the start, the node is only a plan.
    if part.started_unix_ms.is_some() {
        stage.node = part.node.as_ref().map(|node| node.name.clone());
        stage.started_unix_ms = part.started_unix_ms;
        stage.seconds = seconds(part.started_unix_ms, part.ended_unix_ms);
    }
}

fn seconds(started: Option<u64>, ended: Option<u64>) -> Option<f64> {
    // An `f64` is exact below 2^53 ms, which is 280,000 years.
    #[expect(clippy::cast_precision_loss, reason = "a length in milliseconds")]
    Some(ended?.saturating_sub(started?) as f64 / 1_000.0)
}

fn numbered(graph: &Graph) -> Vec<Numbered<'_>> {
    let mut numbers = BTreeMap::new();
    let stages = graph.runs.iter().flat_map(|run| &run.stages);
    let stages: Vec<(usize, &GraphStage)> = (1..).zip(stages).collect();
    for (number, stage) in &stages {
        numbers.insert(stage.uuid.as_str(), *number);
    }
    let needs =
        |stage: &GraphStage| stage.needs.iter().filter_map(|uuid| numbers.get(uuid.as_str()).copied()).collect();
    stages.iter().map(|(number, stage)| Numbered { number: *number, stage, needs: needs(stage) }).collect()
}

fn lines(stages: &[Numbered<'_>], output: Printer) -> String {
    let rows = stages.iter().map(|Numbered { number, stage, needs }| {
        let needs: Vec<String> = needs.iter().map(ToString::to_string).collect();
        vec![
            Cell::new(number),
            Cell::new(&stage.name),
            state_cell(&stage.state, output),
            Cell::new(cache_label(stage)),
            Cell::new(stage.node.as_deref().unwrap_or_default()),
            Cell::new(stage.seconds.map(duration).unwrap_or_default()),
            Cell::new(if stage.saved_seconds > 0.0 { duration(stage.saved_seconds) } else { String::new() }),
            Cell::new(needs.join(" ")),
        ]
    });
    table(&["#", "stage", "state", "cache", "node", "took", "saved", "needs"], rows)
}

fn state_cell(state: &str, output: Printer) -> Cell {
    match serde_json::from_value(state.into()) {
        Ok(known) => output.state(known),
        // `waiting` and `not run` are not states of jobs.
        Err(_) => Cell::new(state),
    }
}

fn cache_label(stage: &GraphStage) -> &'static str {
    match stage.hit {
        None => "",
        Some(true) => "hit",
        Some(false) => "miss",
    }
}

fn duration(seconds: f64) -> String {
    // The number of milliseconds is far below the maximum. Negative numbers become zero.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a length in milliseconds")]
    let ms = (seconds * 1_000.0).round() as u64;
    length(ms)
}

/// The graph for Graphviz. Cache hits are filled, and failed stages are red.
fn dot(stages: &[Numbered<'_>]) -> String {
    let mut text = "digraph stages {\n  node [shape=box, style=rounded, fontname=\"sans-serif\"];\n".to_owned();
    for Numbered { number, stage, .. } in stages {
        let mut label = vec![stage.name.clone()];
        label.extend(stage.node.as_ref().map(|node| format!("on {node}")));
        let length = match (stage.seconds, stage.state.as_str()) {
            (Some(seconds), "completed" | "failed") => duration(seconds),
            (Some(seconds), state) => format!("{state} after {}", duration(seconds)),
            (None, state) => state.to_owned(),
        };
        label.push(format!("{length} {}", cache_label(stage)).trim_end().to_owned());
        let look = match (stage.hit, stage.state.as_str()) {
            (_, "failed") => ", color=red",
            (_, "stopped" | NOT_RUN) => ", style=\"rounded,dashed\"",
            (Some(true), _) => ", style=\"rounded,filled\", fillcolor=lightgrey",
            _ => "",
        };
        let _ = writeln!(text, "  s{number} [label={}{look}];", quoted(&label.join("\n")));
    }
    for Numbered { number, needs, .. } in stages {
        for need in needs {
            let _ = writeln!(text, "  s{need} -> s{number};");
        }
    }
    text + "}\n"
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::node::NodeRef;

    const RECORD: &str = r#"{"v": 1, "runs": [{"params": {}, "last": "b", "stages": [
        {"uuid": "a", "name": "load \"x\"", "state": "completed", "needs": [], "node": "n1", "hit": true, "seconds": 0.012,
         "saved_seconds": 3.5, "log": []},
        {"uuid": "b", "name": "train", "state": "failed", "needs": ["a", "gone"], "node": null, "hit": null, "seconds": 2.0}
    ]}]}"#;

    #[test]
    fn a_graph_is_shown_as_table_and_for_graphviz() {
        let graph: Graph = serde_json::from_str(RECORD).expect("the record is valid");
        let stages = numbered(&graph);
        let text = lines(&stages, Printer::new(false));
        assert!(text.contains("1  load \"x\"  completed  hit    n1    12ms  3.5s"), "{text}");
        assert!(text.lines().last().is_some_and(|line| line.trim_end().ends_with('1')), "{text}");
        let drawn = dot(&stages);
        assert!(
            drawn.contains(r#"s1 [label="load \"x\"\non n1\n12ms hit", style="rounded,filled", fillcolor=lightgrey];"#),
            "{drawn}"
        );
        assert!(drawn.contains("s2 [label=\"train\\n2.0s\", color=red];\n  s1 -> s2;\n}"), "{drawn}");
        let again = serde_json::to_value(&graph).expect("JSON");
        assert_eq!(
            again,
            serde_json::from_str::<serde_json::Value>(RECORD)
                .map(|mut value| {
                    value["runs"][0]["stages"][1]["saved_seconds"] = 0.0.into();
                    for at in 0..2 {
                        value["runs"][0]["stages"][at]["job"] = serde_json::Value::Null;
                        value["runs"][0]["stages"][at]["started_unix_ms"] = serde_json::Value::Null;
                    }
                    value
                })
                .expect("JSON"),
            "unknown fields are preserved"
        );
    }

    /// A graph with stages in these states. The uuid of a stage is its name.
    fn graph_of(states: &[(&str, &str)]) -> Graph {
        let stages = states.iter().map(|(name, state)| {
            serde_json::json!({"uuid": name, "name": name, "state": state, "needs": [], "node": null, "hit": null,
                "seconds": null, "job": null, "started_unix_ms": if *state == "running" { Some(500) } else { None }})
        });
        let stages: Vec<_> = stages.collect();
        serde_json::from_value(serde_json::json!({"runs": [{"stages": stages}]})).expect("the record is valid")
    }

    fn line(state: JobStatus, started: Option<u64>, ended: Option<u64>) -> JobLine {
        let node = NodeRef { id: "id".to_owned(), name: "two".to_owned() };
        JobLine { state, started_unix_ms: started, ended_unix_ms: ended, node: Some(node), ..JobLine::default() }
    }

    fn updated(graph: &[(&str, &str)], job: &JobLine, parts: &[(&str, JobLine)]) -> Vec<(String, String, Option<f64>)> {
        let mut graph = graph_of(graph);
        let parts = parts.iter().map(|(name, part)| ((*name).to_owned(), part.clone())).collect();
        update_states(&mut graph, job, &parts);
        let stages = graph.runs.remove(0).stages;
        stages.into_iter().map(|stage| (stage.state, stage.node.unwrap_or_default(), stage.seconds)).collect()
    }

    #[test]
    fn the_states_of_the_job_and_its_parts_replace_those_of_the_artifact() {
        use JobStatus::{Completed, Failed, Preparing, Queued, Running, Stopped};
        let seen = |state: &str, node: &str, seconds| (state.to_owned(), node.to_owned(), seconds);
        let open = [("here", "running"), ("part", "submitted"), ("queued", "submitted"), ("later", "waiting")];
        let parts = [("part", line(Running, Some(1_000), None)), ("queued", line(Queued, None, None))];
        let now = updated(&open, &line(Running, Some(0), None), &parts);
        let later = seen("waiting", "", None);
        let queued = seen("submitted", "", None);
        assert_eq!(now, [seen("running", "", None), seen("running", "two", None), queued.clone(), later.clone()]);
        let lost = updated(&open, &line(Queued, Some(0), None), &parts);
        assert_eq!(lost, [later.clone(), seen("running", "two", None), queued, later]);
        let preparing = updated(&open[1..2], &line(Running, Some(0), None), &[("part", line(Preparing, None, None))]);
        assert_eq!(preparing, [seen("preparing", "", None)]);
        let not_run = seen("not run", "", None);
        for end in [Stopped, Failed, Completed] {
            let stopped = [("part", line(Stopped, Some(1_000), Some(3_500))), ("queued", line(Stopped, None, Some(9)))];
            let result = updated(&open, &line(end, Some(0), Some(2_500)), &stopped);
            let here = seen("stopped", "", Some(2.0));
            assert_eq!(result, [here, seen("stopped", "two", Some(2.5)), not_run.clone(), not_run.clone()], "{end:?}");
        }
        // For stages that have ended, the artifact has more details. A part that completed was not stopped.
        let ended = [("here", "completed"), ("part", "submitted"), ("fails", "failed")];
        let part = [("part", line(Completed, Some(0), Some(1_000))), ("fails", line(Running, Some(0), None))];
        let result = updated(&ended, &line(Failed, Some(0), Some(9_000)), &part);
        assert_eq!(
            result,
            [seen("completed", "", None), seen("completed", "two", Some(1.0)), seen("failed", "", None)]
        );
    }

    #[test]
    fn stopped_stages_have_dashed_lines() {
        let mut graph = graph_of(&[("a", "running"), ("b", "waiting")]);
        update_states(&mut graph, &line(JobStatus::Stopped, Some(0), Some(2_500)), &BTreeMap::new());
        let drawn = dot(&numbered(&graph));
        assert!(drawn.contains("s1 [label=\"a\\nstopped after 2.0s\", style=\"rounded,dashed\"];"), "{drawn}");
        assert!(drawn.contains("s2 [label=\"b\\nnot run\", style=\"rounded,dashed\"];"), "{drawn}");
    }
}
