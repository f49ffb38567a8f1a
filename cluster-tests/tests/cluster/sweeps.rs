//! A sweep during which three machines die, compared with an undisturbed one. `FNODE_TEST_LARGE_SWEEP=1` runs it with
//! 1,000 trials on 8 nodes.

use std::time::Duration;

use serde_json::Value;

use lab::output::{list, node_name, text};
use lab::{Lab, Launch, wait_for};

const KILLS: u64 = 3;
/// A trial reports its parameter as its loss. It first waits until the test allows its number.
const TRIAL: &str = r#"
until [ "$FNODE_TRIAL" -lt "$(cat "$ALLOWED")" ]; do sleep 0.1; done
"$FNODE_BIN" sweep report 1 "$1"
"#;

struct Size {
    nodes: usize,
    trials: u64,
    limit: Duration,
    /// Whether the dead machines start again. Otherwise their trials are only repeated after a grace of 30 s.
    reboots: bool,
}

fn size() -> Size {
    match std::env::var_os("FNODE_TEST_LARGE_SWEEP") {
        Some(_) => Size { nodes: 8, trials: 1_000, limit: Duration::from_secs(600), reboots: false },
        None => Size { nodes: 5, trials: 24, limit: Duration::from_secs(300), reboots: true },
    }
}

/// Lets the trials below `count` end.
fn allow(lab: &Lab, count: u64) {
    std::fs::write(lab.path("allowed.new"), count.to_string()).expect("the directory of the lab is writable");
    std::fs::rename(lab.path("allowed.new"), lab.path("allowed")).expect("the directory of the lab is writable");
}

fn start(lab: &Lab, node: usize, trials: u64) -> String {
    let file = format!(
        "method: sobol\nmetric: {{name: loss, goal: minimize}}\nmax_trials: {trials}\nmax_concurrent: 8\ncommand: sh trial.sh ${{x}} ${{layers}}\n\
         env: {{ALLOWED: '{}'}}\nparameters: {{x: {{min: 0.0, max: 1.0}}, layers: [1, 2, 4]}}",
        lab.path("allowed").display()
    );
    let dir = lab.bundle(&[("trial.sh", TRIAL.as_bytes()), ("sweep.yaml", file.as_bytes())]);
    text(&lab.json(node, &["sweep", "start", &format!("{dir}/sweep.yaml"), &dir]), "id").to_owned()
}

/// Waits until `node` sees the sweep in a state for which `is_reached` is true.
#[track_caller]
fn wait_until(lab: &Lab, node: usize, sweep: &str, what: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
    wait_for(&format!("n{node} sees that {what}"), size().limit, || {
        let output = lab.fnode(node, &["sweep", "show", sweep, "--json"]);
        output.is_ok().then(|| output.json()).filter(&is_reached)
    })
}

/// The trials of a sweep after its end.
fn trials(lab: &Lab, node: usize, sweep: &str) -> Vec<Value> {
    let ended = wait_until(lab, node, sweep, "the sweep has ended", |sweep| sweep["state"] != "running");
    assert_eq!(ended["trials"]["completed"], size().trials, "{ended}");
    list(&lab.json(node, &["sweep", "trials", sweep, "--limit", "10000"]), "trials").to_vec()
}

fn results(trials: &[Value]) -> Vec<[&Value; 4]> {
    trials.iter().map(|trial| ["number", "state", "params", "value"].map(|key| &trial[key])).collect()
}

#[test]
fn a_sweep_survives_its_submitter_and_two_more_coordinators() {
    let Size { nodes, trials: count, limit, reboots } = size();
    let mut lab = Lab::start_with(nodes, &Launch { cpus: 1, ..Launch::default() });
    allow(&lab, count);
    let undisturbed = trials(&lab, 0, &start(&lab, 0, count));
    assert!(undisturbed.iter().all(|trial| trial["value"] == trial["params"]["x"]), "{undisturbed:?}");

    allow(&lab, 0);
    let sweep = start(&lab, 0, count);
    let mut alive: Vec<usize> = (0..nodes).collect();
    for kill in 1..=KILLS {
        let (allowed, reader) = (count * kill / (KILLS + 1), alive[alive.len() - 1]);
        allow(&lab, allowed);
        wait_until(&lab, reader, &sweep, &format!("{allowed} trials have ended and others run"), |sweep| {
            sweep["trials"]["completed"].as_u64() >= Some(allowed - nodes as u64) && sweep["trials"]["running"] != 0
        });
        let coordinator = wait_for("a living node coordinates the sweep", limit, || {
            let job = lab.job(reader, &sweep);
            alive.iter().copied().find(|&node| lab.name(node) == node_name(&job, "coordinator"))
        });
        assert!(kill > 1 || coordinator == 0, "the submitter is the first coordinator");
        lab.kill_host(coordinator);
        alive.retain(|&node| node != coordinator);
    }
    allow(&lab, count);
    for dead in (0..nodes).filter(|node| reboots && !alive.contains(node)) {
        lab.restart(dead);
    }

    for &reader in &alive {
        assert_eq!(results(&trials(&lab, reader, &sweep)), results(&undisturbed));
    }
    let disturbed = trials(&lab, alive[0], &sweep);
    let repeated: Vec<&Value> = disturbed.iter().filter(|trial| trial["attempts"] != 1).collect();
    assert!(!repeated.is_empty(), "the dead nodes had trials");
    for trial in repeated {
        let job = lab.job(alive[0], text(trial, "job"));
        assert_eq!(list(&job, "attempts").iter().filter(|attempt| attempt["counts"] == true).count(), 1, "{job}");
    }
    wait_for("no trial runs any more", limit, || (lab.json(alive[0], &["status"])["running"] == 0).then_some(()));
}

#[test]
fn every_accepted_extension_counts_also_if_several_nodes_extend_at_once() {
    let lab = Lab::start_with(3, &Launch { cpus: 1, ..Launch::default() });
    allow(&lab, 0);
    let sweep = start(&lab, 0, 1);
    let mut total = 1;
    for _ in 0..4 {
        for node in 0..3 {
            wait_until(&lab, node, &sweep, "it has all trials", |sweep| sweep["trials"]["total"] == total);
        }
        let extend = |node: usize| {
            let output = lab.fnode(node, &["sweep", "extend", &sweep, &(node + 1).to_string()]);
            assert!(output.is_ok() || output.err.contains("somebody else has just changed"), "{}", output.err);
            if output.is_ok() { node + 1 } else { 0 }
        };
        total += std::thread::scope(|scope| {
            let threads = [0, 1, 2].map(|node| scope.spawn(move || extend(node)));
            threads.map(|thread| thread.join().unwrap()).iter().sum::<usize>()
        });
    }
    allow(&lab, 100);
    let ended = wait_until(&lab, 0, &sweep, "the sweep has ended", |sweep| {
        sweep["state"] == "completed" && sweep["trials"]["total"] == total
    });
    assert_eq!(ended["trials"]["completed"], total, "{ended}");
}
