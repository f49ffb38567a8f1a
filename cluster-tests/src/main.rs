//! The program `sim` runs seeds of the simulator manually, for example to reproduce a failure.

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use cluster_tests::sim::coverage::Coverage;
use cluster_tests::sim::week::{self, LabChoice, WeekChoice};
use cluster_tests::sim::{Failure, Large, Plan, Report, run, years};

/// Run simulated clusters with the real core, one per seed
#[derive(Debug, Parser)]
#[command(name = "sim")]
struct Args {
    /// Seed to run
    #[arg(long, default_value_t = 0, conflicts_with = "seeds")]
    seed: u64,
    /// Range of seeds to run, as `A..B` without the last one
    #[arg(long, value_parser = parse_seeds)]
    seeds: Option<std::ops::Range<u64>>,
    /// Instead, run a scenario with one of the largest states that users can create: `group-stopped`,
    /// `group-without-hope`, `queue` or `starts`
    #[arg(long, value_name = "NAME", value_parser = parse_large, conflicts_with = "seeds")]
    large: Option<Large>,
    /// Submit mostly sweeps
    #[arg(long, conflicts_with = "large")]
    sweeps: bool,
    /// Run a service, and add versions of a model
    #[arg(long, conflicts_with_all = ["large", "sweeps"])]
    services: bool,
    /// Run a schedule
    #[arg(long, conflicts_with_all = ["large", "sweeps", "services"])]
    schedules: bool,
    /// Let hosts begin with the release before this one, and upgrade them
    #[arg(long, conflicts_with_all = ["large", "sweeps", "services", "schedules"])]
    upgrades: bool,
    /// Let users compete for few hosts, and edit their jobs
    #[arg(long, conflicts_with_all = ["large", "sweeps", "services", "schedules", "upgrades"])]
    contention: bool,
    /// Like --contention, with many jobs on several nodes
    #[arg(long, conflicts_with_all = ["large", "sweeps", "services", "schedules", "upgrades", "contention"])]
    rounds: bool,
    /// Add temporary hosts, which leave or are wiped
    #[arg(long, conflicts_with_all = ["large", "sweeps", "services", "schedules", "upgrades", "contention", "rounds"])]
    temporary: bool,
    /// Saturate processors, disks and links in place of all faults
    #[arg(long, conflicts_with = "large")]
    overload: bool,
    /// Let one disk hang in place of all faults
    #[arg(long, conflicts_with = "large")]
    hanging_disk: bool,
    /// Set clocks wrong and correct them, restart daemons, and let users change named things
    #[arg(long, conflicts_with = "large")]
    clocks: bool,
    /// Run endless jobs under pulled cables, slow upgrades and reboots
    #[arg(long, conflicts_with = "large")]
    long_work: bool,
    /// Instead, replace every node in turn over years, with unequal disks, wrong clocks and damage
    #[arg(long)]
    years: bool,
    /// Instead, print as JSON how a lab shares its GPUs for a week, beside a central scheduler
    #[arg(long)]
    week: bool,
    /// With --week, the number of days
    #[arg(long, default_value_t = 7, requires = "week")]
    days: u64,
    /// With --week, let two of the six users share a quota
    #[arg(long, requires = "week")]
    quota: bool,
    /// With --week, generate the lab from the seed, and play it with the plan alone
    #[arg(long, requires = "week", conflicts_with = "quota")]
    generated: bool,
    /// With --generated, play it with whole cores
    #[arg(long, requires = "generated")]
    cores: bool,
    /// With --week, instead check the policy of the plan in generated labs. One --seed that fails is shrunk
    #[arg(long, requires = "week")]
    policy: bool,
    /// With --week, instead compare the starts that the queue shows with the real ones
    #[arg(long, requires = "week")]
    shown: bool,
    /// Run without any faults
    #[arg(long)]
    without_faults: bool,
    /// Succeed only if a seed violates this invariant (`I1` … `I34`). Use it with `--inject`
    #[arg(long, value_name = "INVARIANT")]
    expect_violation: Option<String>,
    /// Activate this known bug first. Needs a build with debug assertions
    #[arg(long, value_name = "NAME")]
    inject: Option<String>,
    /// Instead, measure only the cores with one array of jobs, as `NODES,CPUS,JOBS,MILLISECONDS`
    #[arg(long, value_name = "N,C,J,MS")]
    load: Option<String>,
    /// Instead, measure the cost of a cluster with this number of nodes, while some of them join and leave
    #[arg(long, value_name = "NODES")]
    churn: Option<usize>,
    /// With --churn, print the important results as JSON
    #[arg(long, requires = "churn")]
    json: bool,
    /// Instead, print how many snapshots of the log are created while each of N nodes writes once every MS milliseconds
    /// on average
    #[arg(long, value_name = "N,MS")]
    writers: Option<String>,
    /// Number of lines of the trace to print after a failure
    #[arg(long, default_value_t = 120)]
    lines: usize,
    /// Print one line per seed
    #[arg(long)]
    verbose: bool,
}

fn parse_large(text: &str) -> Result<Large, String> {
    let known = Large::ALL.iter().find(|(_, name)| *name == text);
    known.map(|(large, _)| *large).ok_or_else(|| format!("there is no scenario \"{text}\""))
}

fn parse_seeds(text: &str) -> Result<std::ops::Range<u64>, String> {
    let (first, end) = text.split_once("..").ok_or("write a range like 0..500")?;
    let number = |text: &str| text.parse::<u64>().map_err(|_| format!("\"{text}\" is not a number"));
    Ok(number(first)?..number(end)?)
}

fn main() -> ExitCode {
    let args = Args::parse();
    if let Some(name) = &args.inject
        && let Err(why) = inject(name)
    {
        eprintln!("sim: {why}");
        return ExitCode::from(2);
    }
    if let Some(load) = &args.load {
        return measure(load);
    }
    if let Some(nodes) = args.churn {
        return measure_churn(nodes, args.json);
    }
    if let Some(writers) = &args.writers {
        return measure_writers(writers);
    }
    if args.week {
        return measure_weeks(&args);
    }
    // A panic of a core is a normal failure, which is reported with its seed below.
    if !args.years {
        std::panic::set_hook(Box::new(|_| {}));
    }
    let seeds = args.seeds.clone().unwrap_or(args.seed..args.seed + 1);
    let began = Instant::now();
    let mut coverage = Coverage::default();
    let mut steps = 0;
    for seed in seeds.clone() {
        let plan = match args.large {
            Some(large) => Plan::large(large),
            None if args.sweeps => Plan::sweeps(seed),
            None if args.services => Plan::services(seed),
            None if args.schedules => Plan::schedules(seed),
            None if args.upgrades => Plan::upgrades(seed),
            None if args.contention => Plan::contention(seed),
            None if args.rounds => Plan::rounds(seed),
            None if args.temporary => Plan::temporary(seed),
            None if args.hanging_disk => Plan::hanging_disk(seed),
            None if args.overload => Plan::overload(seed),
            None if args.clocks => Plan::clocks(seed),
            None if args.long_work => Plan::long_work(seed),
            None => Plan::of(seed),
        };
        let plan = if args.without_faults { plan.without_faults() } else { plan };
        match run_seed(&plan, &args, 0) {
            Ok(report) => {
                coverage.add(&report.coverage);
                steps += report.steps;
                if args.verbose {
                    let simulated_s = report.length_us / 1_000_000;
                    println!("seed {seed}: {} steps, {simulated_s} simulated seconds, {}", report.steps, report.digest);
                }
            }
            Err(failure) if args.expect_violation.as_deref() == Some(failure.violation.invariant) => {
                println!("seed {seed} found the violation: {}", failure.violation);
                return ExitCode::SUCCESS;
            }
            Err(failure) if args.expect_violation.is_some() => println!("seed {seed}: {}", failure.violation),
            Err(_) => return print_failure(&plan, &args),
        }
    }
    if let Some(invariant) = args.expect_violation {
        println!("no seed in {seeds:?} violates {invariant}");
        return ExitCode::FAILURE;
    }
    print!("{coverage}");
    println!("{} seeds, {steps} steps, {:.1} s", seeds.end - seeds.start, began.elapsed().as_secs_f64());
    ExitCode::SUCCESS
}

fn run_seed(plan: &Plan, args: &Args, lines_max: usize) -> Result<Report, Box<Failure>> {
    if args.years { years::run(plan.seed, lines_max) } else { run(plan, lines_max) }
}

fn measure_churn(nodes: usize, json: bool) -> ExitCode {
    let began = Instant::now();
    match cluster_tests::sim::measure(&Plan::churn(nodes)) {
        Ok(meter) if json => {
            println!("{}", serde_json::to_string(&meter.summary()).expect("numbers with names"));
            ExitCode::SUCCESS
        }
        Ok(meter) => {
            print!("{meter}");
            println!("{:.1} s", began.elapsed().as_secs_f64());
            ExitCode::SUCCESS
        }
        Err(violation) => {
            eprintln!("sim: {violation}");
            ExitCode::FAILURE
        }
    }
}

/// Prints one line for each seed.
fn measure_weeks(args: &Args) -> ExitCode {
    let mut is_right = args.expect_violation.is_none();
    for seed in args.seeds.clone().unwrap_or(args.seed..args.seed + 1) {
        let print = |[fnode, central]: &[_; 2]| {
            println!("{}", serde_json::json!({ "seed": seed, "fnode": fnode, "central": central }));
        };
        let played = if args.shown {
            week::shown_starts(seed).map(|jobs| println!("{}", serde_json::json!({ "seed": seed, "jobs": jobs })))
        } else if args.policy && args.seeds.is_some() {
            week::check_lab(seed, args.days)
        } else if args.policy {
            week::shrunk_lab(seed, args.days)
        } else {
            let generated = args.generated.then_some(LabChoice::Generated { has_cores: args.cores });
            let lab = generated.unwrap_or(LabChoice::Fixed { has_quota: args.quota });
            week::week_with_report(WeekChoice { seed, days: args.days, lab }, print).map(drop)
        };
        match played {
            Ok(()) => {}
            Err(violation) if args.expect_violation.as_deref() == Some(violation.invariant) => {
                println!("seed {seed} found the violation: {violation}");
                return ExitCode::SUCCESS;
            }
            Err(violation) => {
                eprintln!("sim: seed {seed}: {violation}");
                is_right = false;
            }
        }
    }
    if is_right { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn measure_writers(writers: &str) -> ExitCode {
    let numbers: Result<Vec<u32>, _> = writers.split(',').map(str::parse).collect();
    let Ok(&[nodes, every_ms]) = numbers.as_deref() else {
        eprintln!("sim: --writers {writers}: write two numbers, for example 20,100");
        return ExitCode::from(2);
    };
    match run(&Plan::writers(nodes as usize, u64::from(every_ms) * 1_000), 0) {
        Ok(report) => {
            let made = report.coverage.of("snapshot made by two") / 2;
            println!("{made} snapshots in {} s", report.length_us / 1_000_000);
            ExitCode::SUCCESS
        }
        Err(failure) => {
            eprintln!("sim: {}", failure.violation);
            ExitCode::FAILURE
        }
    }
}

fn measure(load: &str) -> ExitCode {
    let numbers: Result<Vec<u32>, _> = load.split(',').map(str::parse).collect();
    let Ok(&[nodes, cpus, jobs, length_ms]) = numbers.as_deref() else {
        eprintln!("sim: --load {load}: write four numbers, for example 2,8,10000,5");
        return ExitCode::from(2);
    };
    let load = cluster_tests::sim::load::array(nodes as usize, cpus, jobs, length_ms.into());
    let per_second = |time: std::time::Duration| f64::from(jobs) / time.as_secs_f64();
    println!("{load:?}");
    println!(
        "{:.0} jobs/s by the time of all cores, {:.0} by the time of the busiest core",
        per_second(load.core_time),
        per_second(load.busiest)
    );
    ExitCode::SUCCESS
}

#[cfg(debug_assertions)]
fn inject(name: &str) -> Result<(), String> {
    let known = proto::injected_bug::INJECTED_BUGS.iter().find(|(_, known, _)| *known == name);
    let (bug, ..) = known.ok_or_else(|| format!("there is no injected bug \"{name}\""))?;
    proto::injected_bug::inject(*bug);
    Ok(())
}

#[cfg(not(debug_assertions))]
fn inject(name: &str) -> Result<(), String> {
    Err(format!("--inject {name} needs a build with debug assertions"))
}

/// Repeats the same run and records its trace this time.
fn print_failure(plan: &Plan, args: &Args) -> ExitCode {
    let failure = run_seed(plan, args, args.lines).expect_err("a failed run must fail again");
    println!("{}\nseed {} broke {}", failure.story, plan.seed, failure.violation);
    let faults = if args.without_faults { " --without-faults" } else { "" };
    let name = Large::ALL.iter().find(|(large, _)| Some(*large) == args.large).map(|(_, name)| name);
    let what = name.map_or_else(|| format!("--seed {}", plan.seed), |name| format!("--large {name}"));
    let kinds = [
        (args.years, " --years"),
        (args.sweeps, " --sweeps"),
        (args.services, " --services"),
        (args.schedules, " --schedules"),
        (args.upgrades, " --upgrades"),
        (args.contention, " --contention"),
        (args.rounds, " --rounds"),
        (args.temporary, " --temporary"),
        (args.overload, " --overload"),
        (args.hanging_disk, " --hanging-disk"),
        (args.long_work, " --long-work"),
    ];
    let kind = kinds.into_iter().find(|(is_chosen, _)| *is_chosen).map_or("", |(_, flag)| flag);
    println!("reproduce: cargo run --bin sim -- {what}{kind}{faults}");
    ExitCode::FAILURE
}
