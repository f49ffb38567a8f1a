//! Nodes behind firewalls that drop new connections, and a gateway that another machine calls with TLS.

use std::path::Path;

use serde_json::Value;

use lab::network::Network;
use lab::output::{Output, list, text};
use lab::{DEADLINE, LATE, Lab, Launch, binary, wait_for};

const FIREWALL: &str = "iptables -P INPUT DROP && iptables -A INPUT -i lo -j ACCEPT \
                        && iptables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT";
const ONE_CONNECTION: &str = "INPUT -p tcp --syn -m limit --limit 1/day --limit-burst 1 -j ACCEPT";
const CLIENT: &str = "
import ssl, sys, urllib.error, urllib.request
url, certificate, token = sys.argv[1:]
tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=certificate))
opener = urllib.request.build_opener(tls, urllib.request.ProxyHandler({}))
try:
    response = opener.open(urllib.request.Request(url, headers={'Authorization': 'Bearer ' + token}))
except urllib.error.HTTPError as error:
    response = error
print(response.status, response.read().decode())
";

fn run_in(lab: &Lab, node: usize, program: impl AsRef<Path>, args: &[&str]) -> Output {
    let finished = lab.network().command_in(node, program.as_ref()).args(args).output().expect("ip can be started");
    Output { command: format!("n{node}: {}", args.join(" ")), ..Output::of(&finished) }
}

fn shell(lab: &Lab, node: usize, script: &str) -> Output {
    run_in(lab, node, "sh", &["-c", script])
}

/// Waits for a finding of the doctor. Its checks give up early on a busy machine.
fn finding(lab: &Lab, node: usize, subject: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let home = lab.home(node).to_str().expect("the lab's paths are UTF-8");
    wait_for(&format!("the doctor of n{node} reports on {subject}"), LATE, || {
        let report = run_in(lab, node, binary::fnode(), &["doctor", "--json", "--home", home]).json();
        list(&report, "findings").iter().find(|it| it["subject"] == subject && is_wanted(it)).cloned()
    })
}

#[test]
fn blocked_files_are_explained_and_arrive_through_the_one_port_that_the_doctor_advises() {
    let Some(network) = Network::or_skip(20) else { return };
    let mut lab = Lab::start_on(network, 1);
    let has_other_tool = ["/etc/ufw/ufw.conf", "/run/firewalld"].iter().any(|path| Path::new(path).exists());
    if has_other_tool || shell(&lab, 0, FIREWALL).code != Some(0) {
        return eprintln!("skipped: this needs iptables, without ufw or firewalld");
    }
    // Only the connection for the heartbeats gets through.
    shell(&lab, 0, &format!("iptables -A {ONE_CONNECTION} && iptables -A OUTPUT -d 224.0.0.251")).ok();
    let ticket = lab.invite(0);
    lab.add_unstarted(&Launch::default());
    shell(&lab, 1, FIREWALL).ok();
    lab.launch(1, Some(&ticket));
    lab.wait_until_ready(1);
    lab.wait_for_members(&[0, 1]);
    shell(&lab, 0, &format!("iptables -D {ONE_CONNECTION}")).ok();

    let large = vec![b'x'; 2 << 20];
    let bundle = lab.bundle(&[("large.bin", &large)]);
    let script = "cat large.bin large.bin > twice.bin";
    let job = lab.json(0, &["submit", "--project", "lab", "--node", "n1", &bundle, "--", "sh", "-c", script]);
    let job = text(&job, "id");
    let problem = format!("it cannot reach n0 ({}) for files", lab.listen(0));
    let explanation = wait_for("the explanation names the port", LATE, || {
        Some(lab.json(0, &["job", "explain", job])).filter(|it| text(it, "summary").contains(&problem))
    });
    assert!(text(&explanation, "help").contains("firewall"), "{explanation}");
    assert!(lab.fnode(0, &["status"]).ok().out.contains(&problem));
    finding(&lab, 0, "node n1", |it| it["text"] == problem);

    for node in [0, 1] {
        let advice = finding(&lab, node, "firewall", |it| text(it, "remedy").starts_with("sudo iptables"));
        shell(&lab, node, &text(&advice, "remedy").replace("sudo ", "")).ok();
        finding(&lab, node, "firewall", |it| it["verdict"] == "good");
    }
    assert_eq!(text(&lab.wait_ended(0, job, LATE), "state"), "completed");
    let to = lab.path("fetched");
    lab.fnode(0, &["job", "get", job, "--to", to.to_str().expect("the lab's paths are UTF-8")]).ok();
    assert_eq!(std::fs::read(to.join("twice.bin")).expect("the output was fetched"), large.repeat(2));
    wait_for("the warning ends", DEADLINE, || {
        (!lab.fnode(0, &["status"]).ok().out.contains("for files")).then_some(())
    });
    let counters = shell(&lab, 0, "iptables -S OUTPUT -v").ok().out;
    assert!(counters.contains("224.0.0.251/32 -c 0 0"), "the node has --no-mdns, but there was multicast: {counters}");
}

#[test]
fn another_machine_must_call_a_service_with_tls() {
    let Some(network) = Network::or_skip(21) else { return };
    let mut lab = Lab::start_on(network, 0);
    lab.add(&Launch::default());
    let client = lab.add_unstarted(&Launch::default());
    let server = "echo hello > index.html; exec python3 -m http.server --bind 127.0.0.1 $PORT";
    let started = lab.json(0, &["service", "start", "hello", "--public", "--", "sh", "-c", server]);
    let (host, _) = lab.listen(0).split_once(':').expect("it has a port");
    let plain = text(&started["service"], "url").replace("127.0.0.1", host) + "/";
    let certificate = lab.home(0).join("gateway.crt").display().to_string();
    let call = |url: &str, token| run_in(&lab, client, "python3", &["-c", CLIENT, url, &certificate, token]).ok().out;

    let (secure, token) = (plain.replace("http:", "https:"), text(&started, "token"));
    assert!(text(&started["service"], "public_url").starts_with("https://"), "{started}");
    assert_eq!(call(&secure, token).trim(), "200 hello");
    assert!(call(&secure, "wrong").starts_with("401 "));
    assert!(call(&plain, token).starts_with("400 this port needs TLS"));
}
