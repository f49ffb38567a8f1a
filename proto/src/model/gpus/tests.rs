//! Which cards a job gets on machines with several kinds of them.

use super::*;
use crate::ByteSize;

const A100: &str = "NVIDIA A100-SXM4-80GB";

/// A node with these cards. The id and the address of each is its index.
fn node(names: &[&str]) -> Capacity {
    let gpu = |(at, name): (usize, &&str)| Gpu {
        uuid: if name.contains("MIG") { format!("MIG-{at}") } else { at.to_string() },
        name: (*name).to_owned(),
        pci: at.to_string(),
        driver: if name.starts_with("AMD") { "amdgpu" } else { "nvidia 550.54" }.to_owned(),
        memory: ByteSize(80 << 30),
        memory_free: ByteSize(80 << 30),
        ..Gpu::default()
    };
    let labels = [(GPUS_LABEL.to_owned(), String::new())].into();
    Capacity { cpu_milli: 8_000, gpus: names.iter().enumerate().map(gpu).collect(), labels, ..Capacity::default() }
}

fn wants(gpus: u32, model: Option<&str>, vendor: Option<&str>) -> Requirement {
    let mut requirement = Requirement { gpus, ..Requirement::default() };
    requirement.choose_gpus(model, vendor);
    requirement
}

fn gets(node: &Capacity, requirement: &Requirement, used: &[&str]) -> Result<String, Vec<UnmetRequirement>> {
    let used = Reservation { gpus: used.iter().map(|&id| id.to_owned()).collect(), ..Reservation::default() };
    let reserved = node.reserve(requirement, &used).ok_or_else(|| node.lacks(requirement, &used))?;
    Ok(Vec::from_iter(reserved.gpus).join(","))
}

#[test]
fn models_match_by_whole_words() {
    for (name, wanted, matches) in [
        (A100, "a100", true),
        (A100, "A100 80gb", true),
        (A100, "h100,a100", true),
        (A100, "a10", false),
        (A100, "a100-40gb", false),
        (A100, ",", false),
        ("NVIDIA RTX A1000", "a100", false),
        ("NVIDIA GeForce RTX 4090", "rtx4090", true),
        ("NVIDIA A100-SXM4-40GB MIG 1g.5gb", "1g.5gb", true),
    ] {
        assert_eq!(is_model(name, wanted), matches, "{wanted} in {name}");
    }
}

#[test]
fn a_job_gets_only_the_model_and_the_vendor_that_it_asks_for() {
    let node = node(&["AMD Instinct MI210", "NVIDIA L4", A100]);
    assert_eq!(gets(&node, &wants(1, Some("A100"), None), &[]).unwrap(), "2");
    assert_eq!(gets(&node, &wants(1, None, Some("nvidia")), &[]).unwrap(), "1");
    assert_eq!(gets(&node, &wants(1, None, Some("amd")), &["0"]), Err(vec![UnmetRequirement::GpuBusy { free: 0 }]));
    assert_eq!(gets(&node, &wants(1, Some("a100"), Some("amd")), &[]), Err(vec![UnmetRequirement::Gpu { total: 0 }]));
    let mut in_container = wants(1, None, None);
    in_container.labels.insert(GPUS_LABEL.to_owned(), String::new());
    assert_eq!(gets(&node, &in_container, &[]).unwrap(), "1");
}

#[test]
fn a_choice_is_no_label_of_the_user_and_can_be_removed() {
    let mut requirement = wants(1, Some("a100"), None);
    assert!(crate::model::labels::user_labels(&requirement.labels).is_empty());
    requirement.choose_gpus(None, None);
    assert_eq!(requirement, Requirement { gpus: 1, ..Requirement::default() });
}

#[test]
fn the_cards_of_a_job_are_equal_unless_it_allows_any_model() {
    let node = node(&["AMD Instinct MI210", A100, "NVIDIA L4", A100]);
    assert_eq!(gets(&node, &wants(2, None, None), &[]).unwrap(), "1,3");
    assert_eq!(gets(&node, &wants(2, None, None), &["3"]), Err(vec![UnmetRequirement::GpuBusy { free: 1 }]));
    assert_eq!(gets(&node, &wants(3, None, None), &[]), Err(vec![UnmetRequirement::Gpu { total: 2 }]));
    assert_eq!(gets(&node, &wants(3, Some("any"), None), &[]).unwrap(), "1,2,3");
    assert!(gets(&node, &wants(4, Some("any"), None), &[]).is_err(), "vendors are never mixed");
}

#[test]
fn a_job_gets_the_best_card_that_can_run_its_packages() {
    let node = Capacity { gpus: ["V100", "RTX5090", "T4"].map(real_models::model).into(), ..node(&[]) };
    let built_for = |code: &str| {
        let mut requirement = wants(1, None, None);
        requirement.labels.insert(CUDA_LABEL.to_owned(), code.to_owned());
        requirement
    };
    assert_eq!(gets(&node, &wants(1, None, None), &[]).unwrap(), "RTX5090");
    assert_eq!(gets(&node, &built_for("12.6"), &[]).unwrap(), "V100");
    assert_eq!(gets(&node, &built_for("13"), &["RTX5090"]).unwrap(), "T4");
    assert_eq!(gets(&node, &built_for("13"), &["RTX5090", "T4"]), Err(vec![UnmetRequirement::GpuBusy { free: 0 }]));
    assert_eq!(gets(&node, &built_for("14"), &[]), Err(vec![UnmetRequirement::Gpu { total: 0 }]));
}

#[test]
fn instances_are_only_for_jobs_with_one_gpu() {
    let node = node(&["A100 MIG 1g.5gb", "A100 MIG 1g.5gb", A100, A100]);
    assert_eq!(gets(&node, &wants(2, None, None), &["2", "3"]), Err(vec![UnmetRequirement::GpuBusy { free: 0 }]));
    assert_eq!(gets(&node, &wants(1, None, None), &[]).unwrap(), "2");
    assert_eq!(gets(&node, &wants(1, None, None), &["2", "3"]).unwrap(), "MIG-0");
}

#[test]
fn linked_cards_come_before_those_on_one_switch() {
    let mut node = node(&[A100; 5]);
    let places = [("0/a/x", "4"), ("0/b/y", ""), ("1/c/z", ""), ("1/c/z", ""), ("1/d/w", "0")];
    let place = |(number, (path, link)): (u32, (&str, &str))| {
        let links = link.split_terminator(',').map(str::to_owned).collect();
        (number.to_string(), GpuPlace { number, path: path.to_owned(), links, is_exclusive: false })
    };
    node.describe_gpus(&Vec::from_iter((0..).zip(places).map(place)), &[]);
    let two = wants(2, None, None);
    assert_eq!(gets(&node, &two, &[]).unwrap(), "0,4");
    assert_eq!(gets(&node, &two, &["0"]).unwrap(), "2,3");
    assert_eq!(gets(&node, &two, &["0", "2"]).unwrap(), "3,4");
    assert_eq!(gets(&node, &wants(3, None, None), &["0"]).unwrap(), "2,3,4");
}

#[test]
fn drained_and_occupied_cards_are_busy_and_the_emptiest_card_comes_first() {
    let (mut node, one) = (node(&[A100; 4]), wants(1, None, None));
    node.describe_gpus(&[("1".to_owned(), GpuPlace { number: 7, ..GpuPlace::default() })], &[("0".into(), "X".into())]);
    node.labels.insert(drained_label("1"), String::new());
    node.gpus[2].memory_free = ByteSize(70 << 30);
    assert_eq!(gets(&node, &one, &[]).unwrap(), "3");
    assert_eq!(gets(&node, &one, &["2", "3"]), Err(vec![UnmetRequirement::GpuBusy { free: 0 }]));
    assert_eq!(node.gpu_notes(), ["X", "GPU 7 is drained"]);
}

#[test]
fn a_job_overtakes_a_waiting_one_only_with_what_that_does_not_need() {
    let node = node(&[A100, A100, "NVIDIA GeForce RTX 4090"]);
    let used = Reservation { cpu_milli: 2_000, gpus: ["0".to_owned()].into(), ..Reservation::default() };
    let waiting = Requirement { cpu_milli: 4_000, ..wants(2, Some("a100"), None) };
    let overtakes = |(cpu_milli, gpus, model)| {
        node.may_overtake(&Requirement { cpu_milli, ..wants(gpus, model, None) }, &waiting, &used)
    };
    let jobs = [(2_000, 0, None), (2_001, 0, None), (1, 1, Some("4090")), (1, 1, Some("a100")), (1, 2, Some("4090"))];
    assert_eq!(jobs.map(overtakes), [true, false, true, false, false]);
}

fn share(gib: u64) -> Requirement {
    let mut requirement = Requirement { cpu_milli: 1, ..wants(1, None, None) };
    requirement.share_gpus(Some(ByteSize(gib << 30)));
    requirement
}

/// Reserves what a job needs, and returns its card.
fn take(node: &Capacity, requirement: &Requirement, used: &mut Reservation) -> Option<String> {
    let taken = node.reserve(requirement, used)?;
    used.add(&taken);
    taken.cards().pop_first()
}

#[test]
fn shares_fill_one_card_after_the_other_and_keep_whole_jobs_away() {
    let (node, mut used) = (node(&[A100, A100, A100]), Reservation::default());
    let whole = wants(1, None, None);
    let jobs = [share(30), share(30), share(30), whole.clone(), share(20), share(50), share(1), whole];
    let cards = jobs.map(|job| take(&node, &job, &mut used).unwrap_or_else(|| "-".to_owned()));
    assert_eq!(cards, ["0", "0", "1", "2", "0", "1", "-", "-"]);
    assert_eq!(node.lacks(&share(81), &used), [UnmetRequirement::Gpu { total: 0 }]);
}

#[test]
fn memory_of_other_programs_is_not_promised_and_that_of_jobs_counts_once() {
    let (mut node, mut used) = (node(&[A100]), Reservation::default());
    node.gpus[0].memory_free = ByteSize(70 << 30);
    let first = node.reserve(&share(30), &used).unwrap();
    used.add(&first);
    node.gpus[0].memory_free = ByteSize(40 << 30);
    assert!(take(&node, &share(30), &mut used).is_some());
    assert!(!node.fits(&share(11), &used) && node.fits(&share(10), &used));
    used.remove(&first);
    assert!(take(&node, &share(30), &mut used).is_some());
    assert_eq!(used.promised("0"), 60 << 30);
}

#[test]
fn memory_that_a_card_shares_with_its_machine_is_given_out_once() {
    let mut node = Capacity { memory: ByteSize(80 << 30), ..node(&["NVIDIA GB10"]) };
    let mut share = Requirement { memory: ByteSize(10 << 30), ..wants(1, None, None) };
    share.share_gpus(Some(ByteSize(50 << 30)));
    assert_eq!(node.reserve(&share, &Reservation::default()).unwrap().memory, ByteSize(10 << 30));
    node.facts.insert(UNIFIED_MEMORY_FACT.to_owned(), String::new());
    let plain = Requirement { memory: ByteSize(21 << 30), ..Requirement::default() };
    let whole = Requirement { gpu_memory: ByteSize(60 << 30), ..wants(1, None, None) };
    for (first, second) in [(&share, &plain), (&plain, &share), (&whole, &plain)] {
        assert!(!node.fits(second, &node.reserve(first, &Reservation::default()).unwrap()));
    }
}

#[test]
fn memory_beyond_the_shares_and_the_driver_is_unexplained() {
    let mut requirement = wants(1, None, None);
    requirement.share_gpus(Some(ByteSize(1_024 << 20)));
    let reserved = node(&[A100]).reserve(&requirement, &Reservation::default()).unwrap();
    for (used, known, expected) in [(1_280, 0, false), (1_281, 0, true), (1_281, 1_025, false)] {
        assert_eq!(reserved.has_unexplained_use("0", used << 20, known << 20), expected);
    }
}

#[test]
fn unified_memory_of_gpus_is_taken_from_the_memory_of_the_node() {
    let mut node = node(&[A100, A100]);
    let requirement = Requirement { gpu_memory: ByteSize(30), memory: ByteSize(5), ..wants(2, None, None) };
    assert_eq!(node.taken_by(&requirement).1, ByteSize(5));
    node.facts.insert(UNIFIED_MEMORY_FACT.to_owned(), String::new());
    assert_eq!(node.taken_by(&requirement).1, ByteSize(65));
}

#[test]
fn a_job_on_several_nodes_counts_all_their_gpus_and_needs_one_model() {
    let node = node(&["AMD MI300", A100]);
    assert_eq!(
        [wants(0, None, None), wants(1, Some(ANY_MODEL), None), wants(1, None, Some("nvidia"))]
            .map(|it| node.kind(&it).1),
        ["", "", A100]
    );
    let mut spec = crate::GroupSpec { requirement: wants(2, None, None), ..crate::test_support::spec(1_000) };
    spec.options.nodes = Some(crate::model::round::NodeCount { min: 3, max: 5 });
    assert_eq!(crate::people::cost(&spec.whole_requirement()), 3 * (1_000 + 2 * 8_000));
}
