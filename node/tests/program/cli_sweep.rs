//! `fnode sweep …` on one node. The trials are shell scripts, because they start quickly.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use lab::{Background, Node, write};

/// Trains for nine steps and continues from its checkpoint. Its loss falls with the steps and grows with its argument.
const TRAIN: &str = r#"
step=$(cat "$FNODE_CHECKPOINT_DIR/step" 2>/dev/null || echo 0)
while [ "$step" -lt 9 ]; do
    step=$((step + 1))
    echo "$step" > "$FNODE_CHECKPOINT_DIR/step"
    echo "$FNODE_TRIAL $step" >> "$SHARED/steps"
    [ "$("$FNODE_BIN" sweep report "$step" $(($1 * 100 + 9 - step)))" = continue ] || exit 0
done
"#;
/// Its loss is its argument.
const REPORT: &str = r#"echo "x is $1"; echo "$1" > result; "$FNODE_BIN" sweep report 1 "$1""#;
/// Runs until the file `go` exists.
const BLOCK: &str = r#"until [ -e "$SHARED/go" ]; do sleep 0.05; done"#;

fn node() -> Node {
    let node = Node::new();
    node.start(&["--name", "alpha", "--cpus", "2"]);
    node
}

/// Writes a project whose trials run `script` with the parameter `x`. Returns the arguments that start it as `s`.
fn project(node: &Node, script: &str, definition: &str) -> [&'static str; 4] {
    let shared = node.file("");
    let job = format!(
        "name: s\ncommand: sh trial.sh ${{x}}\nenv: {{SHARED: '{}'}}\nmetric: {{name: loss, goal: minimize}}",
        shared.display()
    );
    write(&node.file("sweep.yaml"), &format!("{job}\n{definition}\n"));
    write(&node.file("project/trial.sh"), script);
    ["sweep", "start", "sweep.yaml", "project"]
}

/// Runs a sweep to its successful end.
#[track_caller]
fn run_sweep(node: &Node, script: &str, definition: &str) -> Value {
    node.ok(&project(node, script, definition));
    ended(node)
}

#[track_caller]
fn ended(node: &Node) -> Value {
    let result = node.run(&["sweep", "wait", "s", "--timeout", "300s", "--json"]);
    assert_eq!(result.code, Some(0), "{}{}{}", result.out, result.err, node.run(&["sweep", "trials", "s"]).out);
    serde_json::from_str(&result.out).unwrap()
}

/// One field of all trials, such as `/params/x`.
fn column(node: &Node, path: &str) -> Vec<Value> {
    let page = node.json(&["sweep", "trials", "s"]);
    page["trials"].as_array().unwrap().iter().map(|trial| trial.pointer(path).cloned().unwrap_or_default()).collect()
}

/// The steps that [`TRAIN`] has computed for each trial.
fn steps(node: &Node) -> BTreeMap<u32, Vec<u32>> {
    let mut steps: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for line in std::fs::read_to_string(node.file("steps")).unwrap().lines() {
        let (trial, step) = line.split_once(' ').unwrap();
        steps.entry(trial.parse().unwrap()).or_default().push(step.parse().unwrap());
    }
    steps
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in parts {
        assert!(words.contains(part), "{part:?} is missing in:\n{text}");
    }
}

#[test]
fn a_file_for_weights_and_biases_is_checked_without_a_node() {
    let node = Node::new();
    let file = "program: train.py\nentity: lab\nmethod: bayes\nmetric: {name: loss, goal: minimize}\nrun_cap: 50\n\
                parameters:\n  lr: {distribution: log_uniform_values, min: 1e-5, max: 0.1}\n  epochs: {value: 3}\n\
                early_terminate: {type: hyperband, min_iter: 3}\n";
    write(&node.file("sweep.yaml"), file);
    write(&node.file("train.py"), "");
    let dry_run = |more: &[&str]| node.json(&[&["sweep", "start", "sweep.yaml", "--dry-run"], more].concat());
    let preview = dry_run(&[]);
    let lr = format!("--lr={}", preview["samples"][0]["params"]["lr"]);
    assert_eq!(preview["samples"][0]["command"], json!(["python", "train.py", "--epochs=3", lr]));
    assert_eq!((&preview["trials"], &dry_run(&["--max-trials", "7"])["trials"]), (&json!(50), &json!(7)));
    assert_ne!(dry_run(&["--seed", "1"])["samples"], preview["samples"]);
    assert_eq!(dry_run(&["--", "run", "-e${epochs}"])["samples"][0]["command"], json!(["run", "-e3"]));
    assert_contains(&node.ok(&["sweep", "start", "sweep.yaml", "--dry-run"]), &["trials 50;", "TRIAL epochs lr 0 3"]);

    for (right, wrong, line) in [
        ("min: 1e-5", "min: 1", "sweep.yaml:7: "),
        ("train.py", "trian.py", "sweep.yaml:1: there is no file trian.py"),
        ("bayes", "magic", "sweep.yaml:3: "),
        ("run_cap", "run_cup", "sweep.yaml:5: "),
        ("min_iter: 3}", "min_iter: 3}\nresources: {gpus: many}", "sweep.yaml:10: gpus: not a number of GPUs"),
        ("  epochs", " epochs", "sweep.yaml:8: "),
        ("program: train.py", "", "sweep.yaml: the sweep has no command"),
    ] {
        write(&node.file("sweep.yaml"), &file.replace(right, wrong));
        node.refused(&["sweep", "start", "sweep.yaml"], 2, line);
    }
    node.refused(&["sweep", "start", "none.yaml"], 2, "cannot read none.yaml");
    assert_eq!(node.ok(&["sweep", "report", "1", "-0.5"]), "continue\n", "a script also works by hand");
}

#[test]
fn the_results_of_a_grid_are_shown_exported_and_run_again() {
    let node = node();
    let start = project(&node, REPORT, "method: grid\nparameters: {x: [3, -1, 2]}");
    let watched = node.ok(&[&start[..], &["--watch"]].concat());
    assert_contains(&watched, &["state completed", "3/3 3 completed", "best loss -1 in trial 1 x = -1"]);
    assert!(!watched.contains('\u{1b}'), "a pipe gets plain lines: {watched:?}");
    assert_contains(&node.ok(&["sweep", "list"]), &["s project tester completed grid 3/3 loss -1"]);
    assert_contains(&node.ok(&["sweep", "trials", "s", "--offset", "2"]), &["JOB 2 completed 2 2 alpha"]);
    let ranked = node.json(&["sweep", "best", "s", "-n", "2"]);
    assert_eq!([&ranked["trials"][0]["number"], &ranked["trials"][1]["number"]], [1, 2]);
    let table = node.ok(&["sweep", "export", "s"]);
    let lines: Vec<&str> = table.lines().collect();
    assert!(lines.len() == 4 && lines[0].starts_with("trial,job,state,value,") && lines[0].ends_with(",params.x"));
    assert!(lines[2].contains(",completed,-1") && lines[2].ends_with(",-1"), "{table}");
    assert_eq!(node.json(&["sweep", "export", "s", "--out", "t.parquet"])["rows"], 3);
    assert!(std::fs::read(node.file("t.parquet")).unwrap().starts_with(b"PAR1"));

    let job = ranked["trials"][0]["job"].as_str().unwrap();
    assert_contains(&node.ok(&["sweep", "best", "s"]), &[&format!("fnode job get {job}"), "x = -1"]);
    node.ok(&["job", "get", job, "--to", "best"]);
    assert_eq!(std::fs::read_to_string(node.file("best/result")).unwrap(), "-1\n");
    let again = node.json(&["job", "rerun", job])["id"].as_str().unwrap().to_owned();
    node.completed(&again);
    assert_eq!(node.ok(&["logs", "s-trial-1"]), "x is -1\ncontinue\n");
    assert_eq!(node.json(&["sweep", "show", "s"])["trials"]["total"], 3, "the new job is no trial");
    assert_eq!(node.ok(&["logs", "s/2"]), "x is 2\ncontinue\n");

    node.refused(&["sweep", "show", "none"], 1, "there is no sweep \"none\"");
    node.refused(&["sweep", "show", &again], 1, "there is no sweep");
    node.refused(&["sweep", "pause", "s"], 1, "sweep s has already ended");
    node.refused(&["sweep", "resume", "s"], 1, "sweep s has no stopped trials");
    node.refused(&["sweep", "extend", "s", "1"], 2, "the grid has 0 combinations left");
}

#[test]
fn a_sweep_is_limited_paused_stopped_and_resumed() {
    let node = node();
    let start = project(&node, BLOCK, "max_trials: 3\nmax_concurrent: 1\nparameters: {x: {min: 0.0, max: 1.0}}");
    node.ok(&start);
    let show = ["sweep", "show", "s"];
    node.until(&["job", "show", "s/0"], "/state", &json!("running"));
    let planned = column(&node, "/params");
    assert_eq!(column(&node, "/state"), ["running", "waiting", "waiting"], "although a CPU is free");
    assert_contains(&node.ok(&["job", "explain", "s/1"]), &["max_concurrent"]);
    assert_contains(&node.ok(&show), &["at most 1 trial at a time", "RUNNING NODE"]);
    assert_eq!(node.run(&["sweep", "wait", "s", "--timeout", "50ms"]).code, Some(1));
    node.refused(&["sweep", "best", "s"], 1, "no trial of sweep");

    let mut watching = Background::of(node.command(&["sweep", "show", "s", "--watch"]));
    watching.read_until("running 0/3: 1 running, 2 waiting\n");
    watching.signal("INT");
    let interrupted = watching.finish();
    assert!(interrupted.code == Some(130) && interrupted.err.contains("continues"), "{}", interrupted.err);

    node.ok(&["sweep", "pause", "s"]);
    node.ok(&["stop", "s/0"]);
    node.until(&show, "/trials/stopped", &json!(1));
    assert_contains(&node.ok(&["job", "explain", "s/1"]), &["its sweep is paused"]);
    assert_eq!(column(&node, "/state"), ["stopped", "waiting", "waiting"]);
    node.ok(&["sweep", "resume", "s"]);
    node.until(&["job", "show", "s/1"], "/state", &json!("running"));

    node.ok(&["sweep", "stop", "s"]);
    let stopped = node.run(&["sweep", "wait", "s"]);
    assert_eq!(stopped.code, Some(1));
    assert_contains(&stopped.out, &["state stopped", "3 stopped"]);
    write(&node.file("go"), "");
    assert_eq!(node.run(&["sweep", "resume", "s", "--wait"]).code, Some(1), "it has no result");
    let resumed = node.json(&show);
    assert_eq!(resumed["trials"]["completed"], 3);
    assert_contains(resumed["warning"].as_str().unwrap(), &["no trial has logged a number for \"loss\""]);
    assert_eq!(column(&node, "/params"), planned);
}

#[test]
fn tpe_repeats_failed_trials_with_their_parameters_and_learns_across_rounds() {
    let node = node();
    let failing = format!("[ $((FNODE_TRIAL % 4)) -ne 3 ] || exit 1\n{REPORT}");
    let definition = "method: tpe\nstartup_trials: 6\nmax_trials: 12\nmax_concurrent: 1\n\
                      parameters: {x: {min: 0.0, max: 1.0}}";
    assert_eq!(run_sweep(&node, &failing, definition)["trials"]["failed"], 3);
    assert_contains(&node.ok(&["sweep", "show", "s"]), &["3 failed", "see why: fnode logs"]);
    let chosen = column(&node, "/params/x");

    write(&node.file("project/trial.sh"), REPORT);
    node.ok(&["sweep", "resume", "s", "--failed", "--fresh", "project"]);
    node.ok(&["sweep", "extend", "s", "8"]);
    assert_eq!(ended(&node)["trials"]["completed"], 20);
    let all = column(&node, "/params/x");
    assert_eq!(all[..12], chosen);
    assert_eq!(column(&node, "/value"), all, "each trial has run with the parameters that it shows");
    let mean = all[12..].iter().filter_map(Value::as_f64).sum::<f64>() / 8.0;
    assert!(mean < 0.25, "a random search has 0.5: {all:?}");
}

#[test]
fn a_sweep_with_a_failed_trial_has_one_state_everywhere() {
    let node = node();
    let failing = format!("[ $1 -ne 2 ] || exit 1\n{REPORT}");
    let id = run_sweep(&node, &failing, "method: grid\nparameters: {x: [1, 2, 3]}")["id"].clone();
    let (id, jobs) = (id.as_str().unwrap(), node.json(&["jobs"]));
    assert_eq!((&jobs["jobs"][0]["state"], &jobs["jobs"][0]["array"]["failed"]), (&json!("completed"), &json!(1)));
    assert_eq!(node.json(&["job", "show", id])["state"], "completed");
    node.completed(id);
    node.completed(&node.submit(&["--after", id], &["true"]));
}

#[test]
fn a_sweep_whose_trials_fail_ends_early_with_exit_code_1() {
    let node = node();
    let start = project(&node, "exit 1", "max_failures: 2\nmax_concurrent: 1\nparameters: {x: {min: 0.0, max: 1.0}}");
    let result = node.run(&[&start[..], &["--wait"]].concat());
    assert_eq!(result.code, Some(1), "{}{}", result.out, result.err);
    assert_contains(&result.out, &["state failed: too many trials have failed", "2 failed, 98 stopped"]);
}

#[test]
fn asha_continues_promoted_trials_from_their_checkpoints() {
    let node = node();
    let definition = "method: grid\nparameters: {x: [1, 5, 8, 3, 9, 2, 7, 4, 6]}\nmax_concurrent: 1\n\
                      early_terminate: {type: asha, max_step: 9}";
    let sweep = run_sweep(&node, TRAIN, definition);
    assert_eq!([&sweep["trials"]["completed"], &sweep["trials"]["pruned"]], [1, 8]);
    assert_eq!([&sweep["best"]["number"], &sweep["best"]["step"], &sweep["best"]["attempts"]], [0, 9, 3]);
    assert_contains(&node.ok(&["job", "show", "s/0"]), &["1.1 on alpha: paused by its sweep"]);
    node.ok(&["job", "get", "s/0", "--to", "best"]);
    assert_eq!(std::fs::read_to_string(node.file("best/checkpoint/step")).unwrap(), "9\n");
    let steps = steps(&node);
    assert!(steps.values().all(|steps| steps.iter().copied().eq(1..=steps.len() as u32)), "repeated: {steps:?}");
    assert_eq!(steps.values().map(Vec::len).collect::<Vec<_>>(), [9, 1, 1, 3, 1, 3, 1, 1, 1]);
    assert_contains(&node.ok(&["sweep", "show", "s"]), &["grid with asha", "STEP BEST TRIALS 1 108 9", "9 100 1"]);
}

#[test]
fn the_median_rule_stops_bad_trials() {
    let node = node();
    let definition = "method: grid\nparameters: {x: [2, 3, 9, 1]}\nmax_concurrent: 1\n\
                      early_terminate: {type: median, min_step: 2, interval: 4, min_trials: 2}";
    run_sweep(&node, TRAIN, definition);
    assert_eq!(column(&node, "/state"), ["completed", "completed", "pruned", "completed"]);
    assert_eq!(steps(&node)[&2], [1, 2]);
}

#[test]
fn the_worst_trial_of_a_population_continues_from_the_checkpoint_of_the_best() {
    let node = node();
    // The loss is the number of the trial that has begun the checkpoint.
    let script = r#"
        cd "$FNODE_CHECKPOINT_DIR"
        [ -e origin ] || echo "$FNODE_TRIAL" > origin
        echo done >> steps
        "$FNODE_BIN" sweep report $(wc -l < steps) $(cat origin)"#;
    let definition = "max_trials: 4\nparameters: {x: {min: 1.0, max: 1000.0}}\nfirst_trials: [{x: 10.0}]\n\
                      early_terminate: {type: pbt, interval: 1, max_step: 2, quantile: 0.25}";
    assert_eq!(run_sweep(&node, script, definition)["trials"]["completed"], 4);
    assert_eq!(column(&node, "/value"), [0.0, 1.0, 2.0, 0.0]);
    assert_eq!(column(&node, "/step"), [2, 2, 2, 2]);
    assert_eq!(column(&node, "/copied_from"), [Value::Null, Value::Null, Value::Null, json!(0)]);
}
