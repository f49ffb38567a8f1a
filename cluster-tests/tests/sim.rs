//! Runs the simulator. All invariants must hold, rare paths must be reached, runs must be deterministic, and each
//! injected bug must be found.

use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use cluster_tests::sim::coverage::Coverage;
use cluster_tests::sim::{Large, Plan, run, week, years};
use proto::injected_bug::INJECTED_BUGS;

/// Regression seeds outside of the range of [`seeds`].
const COMMITTED: [u64; 3] = [2_176, 2_271, 5_853];
/// Number of seeds that reach every rare path.
const ALL_SEEDS: u64 = 500;
/// Seeds within which each injected bug must be found.
const SEEDS_TO_FIND: &str = "0..600";
/// The search for each of these bugs takes minutes, so only a run with all seeds injects them.
const FOUND_LATE: [&str; 6] = [
    "snapshot-hides-time",
    "minority-judges",
    "ignore-priority",
    "preempt-any-job",
    "forget-copies",
    "forget-tombstones",
];

/// The seeds of this tier of `scripts/test`. Run more with `cargo run --bin sim -- --seeds A..B`.
fn seeds() -> Range<u64> {
    match std::env::var("FNODE_TEST_TIER").as_deref() {
        Ok("quick") => 0..20,
        Ok("gate") => 0..40,
        _ => 0..ALL_SEEDS,
    }
}

#[test]
fn no_accepted_job_and_no_outcome_is_lost_with_temporary_hosts() {
    for seed in 0..seeds().end / 4 {
        if let Err(failure) = run(&Plan::temporary(seed), 0) {
            let command = format!("cargo run --bin sim -- --temporary --seed {seed}");
            panic!("seed {seed} broke {}\nreproduce: {command}", failure.violation);
        }
    }
}

#[test]
fn an_outage_costs_no_long_work() {
    for seed in 0..seeds().end / 10 {
        if let Err(failure) = run(&Plan::long_work(seed), 0) {
            panic!(
                "seed {seed} broke {}\nreproduce: cargo run --bin sim -- --long-work --seed {seed}",
                failure.violation
            );
        }
    }
}

#[test]
fn no_acknowledged_change_is_lost_after_a_clock_was_wrong() {
    for seed in 0..seeds().end * 2 / 5 {
        if let Err(failure) = run(&Plan::clocks(seed), 0) {
            let command = format!("cargo run --bin sim -- --clocks --seed {seed}");
            panic!("seed {seed} broke {}\nreproduce: {command}", failure.violation);
        }
    }
}

#[test]
fn overload_causes_no_death_and_no_second_run() {
    for seed in 0..seeds().end / 5 {
        if let Err(failure) = run(&Plan::overload(seed), 0) {
            let command = format!("cargo run --bin sim -- --overload --seed {seed}");
            panic!("seed {seed} broke {}\nreproduce: {command}", failure.violation);
        }
    }
}

#[test]
fn the_others_take_over_from_a_hanging_disk() {
    for seed in 0..seeds().end / 20 {
        if let Err(failure) = run(&Plan::hanging_disk(seed), 0) {
            let command = format!("cargo run --bin sim -- --hanging-disk --seed {seed}");
            panic!("seed {seed} broke {}\nreproduce: {command}", failure.violation);
        }
    }
}

#[test]
fn every_invariant_holds_while_hosts_are_upgraded() {
    let mut coverage = Coverage::default();
    for seed in 0..seeds().end / 5 {
        match run(&Plan::upgrades(seed), 0) {
            Ok(report) => coverage.add(&report.coverage),
            Err(failure) => panic!(
                "seed {seed} broke {}\nreproduce: cargo run --bin sim -- --upgrades --seed {seed}",
                failure.violation
            ),
        }
    }
    assert!(coverage.of("host upgraded") > 0);
}

#[test]
fn every_invariant_holds_in_every_seed() {
    let (began, seeds) = (Instant::now(), seeds());
    let next = AtomicU64::new(seeds.start);
    let worker = || {
        let mut coverage = Coverage::default();
        let mut steps = 0;
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            let committed = usize::try_from(seed.saturating_sub(seeds.end)).ok().and_then(|at| COMMITTED.get(at));
            let seed = match committed {
                _ if seed < seeds.end => seed,
                Some(&committed) => committed,
                None => return (coverage, steps),
            };
            match run(&Plan::of(seed), 0) {
                Ok(report) => {
                    coverage.add(&report.coverage);
                    steps += report.steps;
                }
                Err(failure) => {
                    panic!("seed {seed} broke {}\nreproduce: cargo run --bin sim -- --seed {seed}", failure.violation)
                }
            }
        }
    };
    let (mut coverage, mut steps) = (Coverage::default(), 0);
    std::thread::scope(|scope| {
        let runs: Vec<_> = (0..threads()).map(|_| scope.spawn(worker)).collect();
        for run in runs {
            let (reached, stepped) = run.join().expect("a seed failed: see above");
            coverage.add(&reached);
            steps += stepped;
        }
    });
    println!("{coverage}{} seeds, {steps} steps, {:.1} s", seeds.end, began.elapsed().as_secs_f64());
    if seeds.end == ALL_SEEDS {
        assert_eq!(coverage.missing(), Vec::<&str>::new(), "rare paths that no seed reached");
    }
}

#[test]
fn every_invariant_holds_for_sweeps() {
    let mut coverage = Coverage::default();
    for seed in (0..120).chain([366]) {
        match run(&Plan::sweeps(seed), 0) {
            Ok(report) => coverage.add(&report.coverage),
            Err(failure) => panic!(
                "seed {seed} broke {}\nreproduce: cargo run --bin sim -- --sweeps --seed {seed}",
                failure.violation
            ),
        }
    }
    let situations = [
        "sweep continued from the log",
        "sweep ended early",
        "sweep paused or resumed",
        "trial copies another one",
        "trial paused",
        "trial paused without an answer",
    ];
    situations.iter().for_each(|situation| assert!(coverage.of(situation) > 0, "no seed reached: {situation}"));
}

#[test]
fn every_invariant_holds_for_services_and_versions() {
    let mut coverage = Coverage::default();
    for seed in 0..30 {
        match run(&Plan::services(seed), 0) {
            Ok(report) => coverage.add(&report.coverage),
            Err(failure) => panic!(
                "seed {seed} broke {}\nreproduce: cargo run --bin sim -- --services --seed {seed}",
                failure.violation
            ),
        }
    }
    let situations = ["number of a version used twice", "replica adopted", "service updated"];
    situations.iter().for_each(|situation| assert!(coverage.of(situation) > 0, "no seed reached: {situation}"));
}

#[test]
fn every_invariant_holds_for_schedules() {
    let mut coverage = Coverage::default();
    // In seed 31, a clock is a year ahead.
    for seed in (0..16).chain([31]) {
        match run(&Plan::schedules(seed), 0) {
            Ok(report) => coverage.add(&report.coverage),
            Err(failure) => panic!(
                "seed {seed} broke {}\nreproduce: cargo run --bin sim -- --schedules --seed {seed}",
                failure.violation
            ),
        }
    }
    let situations = ["run replaced", "tick fired by two nodes", "tick skipped"];
    situations.iter().for_each(|situation| assert!(coverage.of(situation) > 0, "no seed reached: {situation}"));
}

#[test]
fn every_invariant_holds_while_users_compete() {
    let mut coverage = Coverage::default();
    for seed in 0..(seeds().end / 5).max(12) {
        match run(&Plan::contention(seed), 0) {
            Ok(report) => coverage.add(&report.coverage),
            Err(failure) => panic!(
                "seed {seed} broke {}\nreproduce: cargo run --bin sim -- --contention --seed {seed}",
                failure.violation
            ),
        }
    }
    let situations = ["job gave way", "job on hold until the end", "timeout changed"];
    situations.iter().for_each(|situation| assert!(coverage.of(situation) > 0, "no seed reached: {situation}"));
}

#[test]
fn every_invariant_holds_for_jobs_on_several_nodes() {
    let mut coverage = Coverage::default();
    // Seed 3 alone takes minutes, and no seed below 13 loses a node of a round.
    for seed in if seeds().end == ALL_SEEDS { 0..100 } else { 4..20 } {
        match run(&Plan::rounds(seed), 0) {
            Ok(report) => coverage.add(&report.coverage),
            Err(failure) => panic!(
                "seed {seed} broke {}\nreproduce: cargo run --bin sim -- --rounds --seed {seed}",
                failure.violation
            ),
        }
    }
    let situations = ["round completed", "round broken", "round lost a node"];
    situations.iter().for_each(|situation| assert!(coverage.of(situation) > 0, "no seed reached: {situation}"));
}

#[test]
fn a_busy_lab_keeps_quotas_and_order_and_uses_its_gpus_like_a_central_scheduler() {
    let (weeks, days) = if seeds().end == ALL_SEEDS { (4, 7) } else { (1, 1) };
    for seed in 0..weeks {
        let has_quota = seed % 2 == 0;
        let command = format!("cargo run --bin sim -- --week --days {days} --seed {seed}");
        let command = if has_quota { command + " --quota" } else { command };
        let played = week::week(week::WeekChoice { seed, days, lab: week::LabChoice::Fixed { has_quota } });
        let [own, central] = played.unwrap_or_else(|it| panic!("{it}\nreproduce: {command}"));
        assert!(own.gpu_utilisation >= 0.95 * central.gpu_utilisation, "{own:?} beside {central:?}: {command}");
    }
}

#[test]
fn in_generated_labs_nothing_starves_usage_is_fair_and_no_gpu_idles() {
    for seed in 0..seeds().end / 2 {
        let command = format!("cargo run --bin sim -- --week --policy --seed {seed}");
        week::check_lab(seed, 7).unwrap_or_else(|it| panic!("{it}\nshrink it: {command}"));
    }
}

#[test]
fn jobs_start_when_the_queue_has_said() {
    for seed in 0..if seeds().end == ALL_SEEDS { 8 } else { 2 } {
        let command = format!("cargo run --bin sim -- --week --shown --seed {seed}");
        let waited = week::shown_starts(seed).unwrap_or_else(|it| panic!("{it}\nreproduce: {command}"));
        assert!(waited >= 10, "only {waited} jobs have waited: {command}");
    }
}

#[test]
fn no_file_is_lost_while_every_node_is_replaced_over_years() {
    let mut coverage = Coverage::default();
    for seed in 0..(seeds().end / 4).max(12) {
        match years::run(seed, 0) {
            Ok(report) => coverage.add(&report.coverage),
            Err(failure) => panic!(
                "seed {seed} broke {}\nreproduce: cargo run --bin sim -- --years --seed {seed}",
                failure.violation
            ),
        }
    }
    let situations = [
        "clock disputed",
        "copy given up",
        "damage set aside",
        "item without room",
        "job expired",
        "repair waits for a reboot",
        "rescue from parts",
    ];
    situations.iter().for_each(|situation| assert!(coverage.of(situation) > 0, "no seed reached: {situation}"));
    assert_eq!(years::run(0, 0).expect("holds"), years::run(0, 10).expect("holds"));
}

#[test]
fn a_seed_repeats_byte_for_byte() {
    for seed in [3, 17, 50] {
        let once = run(&Plan::of(seed), 0).map_err(|failure| failure.violation);
        let again = run(&Plan::of(seed), 0).map_err(|failure| failure.violation);
        assert_eq!(once, again, "seed {seed}");
    }
    let digest = |seed| run(&Plan::of(seed), 0).expect("holds").digest;
    assert_ne!(digest(3), digest(17), "different runs have different digests");
}

#[test]
fn tracing_does_not_change_a_run() {
    let plan = Plan::of(5);
    let silent = run(&plan, 0).expect("holds");
    assert_eq!(silent, run(&plan, 10).expect("holds"));
}

#[test]
fn the_largest_states_stay_within_all_limits_and_come_to_an_end() {
    for (large, name) in Large::ALL {
        let began = Instant::now();
        match run(&Plan::large(large), 0) {
            Ok(report) => {
                println!("{name}: {} steps, {:.1} s", report.steps, began.elapsed().as_secs_f64());
                let has_snapshots = report.coverage.of("snapshot fetched") > 0;
                assert_eq!(has_snapshots, large == Large::Starts, "snapshots in {name}");
            }
            Err(failure) => {
                panic!("{name} broke {}\nreproduce: cargo run --bin sim -- --large {name}", failure.violation)
            }
        }
    }
}

#[test]
fn snapshots_are_made_while_every_node_writes_all_the_time() {
    let report = run(&Plan::writers(5, 50_000), 0).expect("nothing is checked in a measurement");
    let made = report.coverage.of("snapshot made by two");
    assert!(made >= 4, "{made} nodes kept a snapshot in {} s", report.length_us / 1_000_000);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "a release contains no injected bug")]
fn every_injected_bug_is_found_from_seeds_alone() {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..threads() {
            scope.spawn(|| {
                while let Some((_, name, invariant)) = INJECTED_BUGS.get(next.fetch_add(1, Ordering::Relaxed)) {
                    if seeds().end == ALL_SEEDS || !FOUND_LATE.contains(name) {
                        expect_found(name, invariant);
                    }
                }
            });
        }
    });
}

/// Runs a separate process for each bug, because an injected bug affects all cores of a process.
fn expect_found(name: &str, invariant: &str) {
    let began = Instant::now();
    // Only the largest states can exceed a limit, and no seed generates them.
    let runs: &[&str] = match invariant {
        "limits" => &["--large", "starts"],
        "I10" => &["--sweeps", "--seeds", SEEDS_TO_FIND],
        "I11" | "I12" => &["--services", "--seeds", SEEDS_TO_FIND],
        "I13" => &["--schedules", "--seeds", SEEDS_TO_FIND],
        "I14" => &["--upgrades", "--seeds", SEEDS_TO_FIND],
        "I18" => &["--temporary", "--seeds", SEEDS_TO_FIND],
        "I19" => &["--years", "--seeds", SEEDS_TO_FIND],
        "I20" | "once" => &["--overload", "--seeds", SEEDS_TO_FIND],
        "I21" | "I22" | "I23" | "I24" | "I25" => &["--long-work", "--seeds", SEEDS_TO_FIND],
        "I26" | "I27" => &["--week", "--quota", "--days", "1", "--seeds", "0..5"],
        "I31" => &["--week", "--policy", "--seeds", "0..100"],
        "I29" => &["--clocks", "--seeds", SEEDS_TO_FIND],
        "I15" | "I16" => &["--contention", "--seeds", SEEDS_TO_FIND],
        "I17" => &["--rounds", "--seeds", SEEDS_TO_FIND],
        _ if matches!(name, "overpromise-gpu" | "preemption-uses-retry") => &["--contention", "--seeds", SEEDS_TO_FIND],
        _ => &["--seeds", SEEDS_TO_FIND],
    };
    let output = Command::new(env!("CARGO_BIN_EXE_sim"))
        .args(runs)
        .args(["--inject", name, "--expect-violation", invariant])
        .output()
        .expect("cargo builds the simulator before its tests");
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{name}, {:.1} s: {}", began.elapsed().as_secs_f64(), printed.lines().last().unwrap_or_default());
    assert!(output.status.success(), "{name} was not found by {invariant}:\n{printed}");
}

/// Runs of the simulator at the same time.
fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).min(4)
}
