//! `fnode doctor --cluster`: tries the hardware of a lab with real jobs.
//!
//! This file chooses the jobs, `probe.py` is their program, `probes.rs` runs them, and `report.rs` shows the results.

mod probes;
pub(super) mod report;

use std::collections::BTreeMap;

use api::node::{AcceptingState, GpuInfo, NodeStatus, Nodes};
use api::submit::{NodeCountInfo, SubmitRequest};
use api::{Finding, Verdict};
use futures::future::try_join_all;
use proto::cluster::environments::NO_ENVIRONMENTS_FACT;

use crate::args::{DoctorArgs, SubmitArgs};
use crate::exit::Exit;
use crate::follow::interruptible;
use crate::output::{Printer, say};
use client::error::ClientError;
use client::options::of_values;
use client::project;
use client::submit::prepare::{WorkKind, prepare};
use client::{Client, segment};
use probes::{ProbeResult, Probes, finding};

/// What the checks of one node have found.
struct NodeResult<'a> {
    node: &'a NodeStatus,
    findings: Vec<Finding>,
    runs_jobs: bool,
    has_torch: bool,
    /// The vendor of a card that has computed.
    vendor: Option<&'a str>,
}

pub(crate) async fn check_cluster(mut client: Client, args: &DoctorArgs, output: Printer) -> Result<Exit, ClientError> {
    let mut nodes = client.get::<Nodes>("/nodes").await?.nodes;
    let mut chosen = Vec::new();
    for name in args.options.request().nodes {
        chosen.push(client.get::<NodeStatus>(&format!("/nodes/{}", segment(&name))).await?.id);
    }
    let template = template(&mut client, args, output).await?;
    let private = report::private_words(&nodes, &template);
    nodes.retain(|node| chosen.is_empty() || chosen.contains(&node.id));
    let probes = Probes::new(client, template);
    let findings = interruptible(check_all(&probes, &nodes)).await;
    probes.stop_all().await;
    let Some(findings) = findings.transpose()? else { return Ok(Exit::Interrupted) };
    report::print(&findings, Some(&report::for_others(&nodes, &findings, &private)), output)
}

/// What all jobs have in common. Their files are sent once.
async fn template(client: &mut Client, args: &DoctorArgs, output: Printer) -> Result<SubmitRequest, ClientError> {
    let project = project::for_work(args.options.value("project"), None)?;
    let options = of_values([("project", project.as_str()), ("timeout", "15m")])?.then(&args.options);
    // `--active-env` needs a directory, and that needs a file.
    let empty = tempfile::tempdir().and_then(|dir| std::fs::write(dir.path().join("empty"), "").map(|()| dir));
    let remedy = "set TMPDIR to a writable directory";
    let empty =
        empty.map_err(|source| ClientError::File { verb: "write", path: std::env::temp_dir(), source, remedy })?;
    let dir =
        args.dir.clone().unwrap_or_else(|| if options.has("packages") { ".".into() } else { empty.path().into() });
    let args = SubmitArgs { dir: Some(dir), command: vec!["true".to_owned()], options, ..SubmitArgs::default() };
    let mut job = crate::submit::request(&args)?;
    prepare(client, &mut job, args.files(), WorkKind::Job, output.is_json()).await?;
    if job.environment.is_none() {
        job.choose_packages(api::submit::Packages::None);
    }
    Ok(job)
}

async fn check_all(probes: &Probes, nodes: &[NodeStatus]) -> Result<Vec<Finding>, ClientError> {
    say("fnode: checking torch and the GPUs; a node may have to install packages first");
    let mut results = try_join_all(nodes.iter().map(|node| check_node(probes, node))).await?;
    let mut findings: Vec<Finding> = results.iter().flat_map(|result| result.findings.clone()).collect();
    results.retain(|result| result.runs_jobs);
    say("fnode: checking checkpoints and links");
    findings.extend(
        try_join_all(ring(&results).map(|(from, to)| move_checkpoint(probes, from.node, to.node))).await?.concat(),
    );
    let mut sites = BTreeMap::<_, Vec<_>>::new();
    for result in &results {
        let pool = result.node.temporary.as_ref().and_then(|temporary| temporary.pool.as_ref());
        sites.entry(result.node.labels.get("site").or(pool)).or_default().push(result);
    }
    for site in sites.values() {
        if let [alone] = site[..] {
            let subject = format!("{}: link", alone.node.name);
            findings.push(finding(&subject, Verdict::Skipped, "no other node of its site has run a job", ""));
            continue;
        }
        // One pair at a time, because pairs share the network.
        for (one, other) in ring(site).skip(usize::from(site.len() == 2)) {
            findings.extend(check_pair(probes, one, other).await?);
        }
    }
    Ok(findings)
}

/// Each item with the next one, and the last with the first.
fn ring<T>(items: &[T]) -> impl Iterator<Item = (&T, &T)> {
    items.iter().zip(items.iter().cycle().skip(1))
}

async fn check_node<'a>(probes: &Probes, node: &'a NodeStatus) -> Result<NodeResult<'a>, ClientError> {
    let mut result = NodeResult { node, findings: Vec::new(), runs_jobs: false, has_torch: false, vendor: None };
    if let Some(problem) = crate::doctor::cluster::problem(node) {
        result.findings.push(Finding { subject: node.name.clone(), verdict: Verdict::Bad, ..problem });
        return Ok(result);
    }
    if matches!(node.accepting, AcceptingState::Paused | AcceptingState::Draining) || node.cpu_milli == 0 {
        result.findings.push(finding(&node.name, Verdict::Skipped, "it accepts no jobs", "see fnode node show"));
        return Ok(result);
    }
    let probed = probes.run(&probes.request("torch", &[node])).await?;
    (result.runs_jobs, result.has_torch) = (!probed.lines.is_empty(), probed.has_passed("torch"));
    result.findings = probed.findings(&node.name, "torch");
    if let Some((cause, remedy)) = node.facts.get(NO_ENVIRONMENTS_FACT).and_then(|text| text.rsplit_once("; ")) {
        result.findings.push(finding(&format!("{}: environments", node.name), Verdict::Warning, cause, remedy));
    }
    let (free, mut cards) = (node.gpus.iter().filter(|gpu| result.has_torch && gpu.is_free()).count(), Vec::new());
    if free > 0 {
        let mut request = SubmitRequest { gpus: 1, ..probes.request("card", &[node]) };
        request.cpu_milli = (request.cpu_milli / free as u32).max(1);
        cards = probes.run_together(&request, free).await?;
    }
    let mut working = Vec::new();
    for gpu in &node.gpus {
        let subject = format!("{}: GPU {}", node.name, gpu.number);
        let Some(at) = cards.iter().position(|card| card.assigned() == Some(&gpu.uuid)) else {
            let why =
                if result.has_torch { "no job got it, because it is in use or drained" } else { "it needs torch" };
            result.findings.push(finding(&subject, Verdict::Skipped, why, ""));
            continue;
        };
        let found = judge_card(&cards.remove(at), gpu);
        result.vendor = result.vendor.or((found.verdict != Verdict::Bad).then_some(&gpu.vendor));
        working.extend((found.verdict != Verdict::Bad).then_some(gpu));
        result.findings.push(Finding { subject, ..found });
    }
    let unplaced = cards.iter().flat_map(|card| card.findings(&node.name, "GPU"));
    result.findings.extend(unplaced.filter(|found| found.verdict > Verdict::Skipped));
    if result.has_torch && !node.gpus.is_empty() {
        result
            .findings
            .extend(probes.run(&probes.request("compiler", &[node])).await?.findings(&node.name, "compiler"));
    }
    // A GPU that has failed alone would only fail again.
    if working.len() == free {
        result.findings.extend(check_together(probes, node, &working).await?);
    }
    let subject = format!("{}: GPUs", node.name);
    result
        .findings
        .extend(node.gpu_notes.iter().map(|note| finding(&subject, Verdict::Warning, note, "see fnode node show")));
    Ok(result)
}

/// Sums a tensor over the GPUs of one node. On many workstations, that hangs until P2P is turned off.
async fn check_together(probes: &Probes, node: &NodeStatus, gpus: &[&GpuInfo]) -> Result<Vec<Finding>, ClientError> {
    let of_vendor =
        |vendor: &str| gpus.iter().filter(|gpu| gpu.vendor == vendor && !gpu.uuid.starts_with("MIG-")).count();
    let Some((vendor, count)) = ["nvidia", "amd"].map(|it| (it, of_vendor(it) as u32)).into_iter().find(|it| it.1 > 1)
    else {
        return Ok(Vec::new());
    };
    let mut request = probes.request("together", &[node]);
    of_values([("gpu-vendor", vendor), ("gpu-model", "any")])?.apply(&mut request);
    request.gpus = count;
    request.processes = Some(count);
    let mut findings = probes.run(&request).await?.findings(&node.name, "all GPUs");
    if let Some(at) = findings.iter().position(|found| found.verdict == Verdict::Bad) {
        findings = vec![findings.swap_remove(at)];
        request.env.insert("NCCL_P2P_DISABLE".to_owned(), "1".to_owned());
        if probes.run(&request).await?.has_passed("all GPUs") {
            findings[0].remedy =
                "it works without P2P, so add NCCL_P2P_DISABLE = \"1\" to [env] in the config.toml of \
                                  that node, or turn off ACS and the IOMMU in its firmware"
                    .to_owned();
        }
    }
    Ok(findings)
}

/// Compares the card that has computed with the assigned one.
fn judge_card(probed: &ProbeResult, gpu: &GpuInfo) -> Finding {
    let Some(line) = probed.lines.first().filter(|line| line.finding.verdict == Verdict::Good) else {
        return probed.findings("", "GPU").swap_remove(0);
    };
    // Only the ids of NVIDIA's cards are UUIDs. The instances of one card have the same address.
    let uuid = gpu.uuid.strip_prefix("GPU-").or(gpu.uuid.strip_prefix("MIG-")).filter(|_| !line.uuid.is_empty());
    let (wanted, seen) = uuid.map_or((gpu.pci.as_str(), &line.pci), |uuid| (uuid, &line.uuid));
    let text = &line.finding.text;
    if seen.is_empty() || wanted.is_empty() {
        finding("", Verdict::Warning, &format!("{text}, but torch does not say which card it is"), "use a newer torch")
    } else if wanted.eq_ignore_ascii_case(seen) {
        finding("", Verdict::Good, &format!("{text}, and is the assigned card"), "")
    } else {
        let remedy = "remove what changes CUDA_VISIBLE_DEVICES or CUDA_DEVICE_ORDER in jobs, or send the report below";
        finding("", Verdict::Bad, &format!("the job was assigned {wanted}, but has computed on {seen}"), remedy)
    }
}

async fn move_checkpoint(probes: &Probes, from: &NodeStatus, to: &NodeStatus) -> Result<Vec<Finding>, ClientError> {
    let request = SubmitRequest { nodes: [from.id.clone()].into(), ..probes.request("save", &[from, to]) };
    let mut probed = probes.run(&request).await?;
    if probed.has_passed("checkpoint") {
        probed = probes.resume(&probed, "restore", to).await?;
    }
    Ok(probed.findings(&format!("{} to {}", from.name, to.name), "checkpoint"))
}

async fn check_pair(
    probes: &Probes,
    one: &NodeResult<'_>,
    other: &NodeResult<'_>,
) -> Result<Vec<Finding>, ClientError> {
    let (place, has_torch) = (format!("{} and {}", other.node.name, one.node.name), one.has_torch && other.has_torch);
    let mut request = probes.request(if has_torch { "reduce" } else { "link" }, &[one.node, other.node]);
    (request.node_count, request.processes) = (Some(NodeCountInfo { min: 2, max: 2 }), Some(1));
    if let Some(vendor) = one.vendor.filter(|vendor| other.vendor == Some(vendor) && ["nvidia", "amd"].contains(vendor))
    {
        of_values([("gpu-vendor", vendor), ("gpu-model", "any")])?.apply(&mut request);
    }
    let mut findings = probes.run(&request).await?.findings(&place, "ranks");
    if !has_torch {
        findings.push(finding(&format!("{place}: reduce"), Verdict::Skipped, "it needs torch", ""));
    }
    Ok(findings)
}
