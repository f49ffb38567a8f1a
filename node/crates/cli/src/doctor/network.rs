//! Checks of addresses, the port for other nodes, mDNS on the local network, and the firewall if its rules can be
//! read.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4, TcpListener, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};

use super::{CheckResult, Context};
use exec::inventory::command;

const MDNS_GROUP: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);
const MDNS_PORT: u16 = 5353;
/// A packet to this machine normally returns within a millisecond, but in a busy network other packets can come
/// first.
const ECHO_LIMIT: Duration = Duration::from_millis(800);
/// Time limit for each of two tools. Both must finish within the limit of a check.
const TOOL_LIMIT: Duration = Duration::from_millis(800);

pub(super) fn addresses(_: &Context) -> CheckResult {
    let v4 = ipv4(&fs::read_to_string("/proc/net/fib_trie").unwrap_or_default());
    let v6 = ipv6(&fs::read_to_string("/proc/net/if_inet6").unwrap_or_default());
    let all: Vec<String> = v4.iter().map(ToString::to_string).chain(v6.iter().map(ToString::to_string)).collect();
    if all.is_empty() {
        let finding = "only loopback: nodes on other machines cannot reach this one";
        return CheckResult::warn(finding, "connect this machine to the network of the lab");
    }
    CheckResult::ok(all.join(" "))
}

pub(super) fn port(context: &Context) -> CheckResult {
    if context.dial_only {
        return CheckResult::ok("none, because this node only dials out");
    }
    if context.running {
        return CheckResult::ok(format!("TCP {} is in use by this node", context.port));
    }
    if context.port == 0 {
        return CheckResult::ok("any free port");
    }
    match TcpListener::bind((Ipv4Addr::UNSPECIFIED, context.port)) {
        Ok(_) => CheckResult::ok(format!("TCP {} is free", context.port)),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => CheckResult::fail(
            format!("TCP {} is in use by another program", context.port),
            format!("find it with `ss -ltnp sport = :{}`, or choose another port with --listen", context.port),
        ),
        Err(error) => CheckResult::fail(
            format!("TCP {} cannot be used: {error}", context.port),
            "choose a port above 1023 with --listen",
        ),
    }
}

pub(super) fn mdns(context: &Context) -> CheckResult {
    if !context.mdns {
        return CheckResult::skipped("mDNS is turned off");
    }
    let remedy = "join with a ticket (fnode invite), or allow UDP 5353 to 224.0.0.251 on this network";
    match echo() {
        Ok(true) => CheckResult::ok("packets to 224.0.0.251:5353 are sent and received"),
        Ok(false) => CheckResult::warn("packets to 224.0.0.251:5353 are lost, probably because of a firewall", remedy),
        Err(error) => CheckResult::warn(format!("224.0.0.251:5353 cannot be used: {error}"), remedy),
    }
}

pub(super) fn firewall(context: &Context) -> CheckResult {
    let output = |program: &str, arguments: &[&str]| {
        command::run(Command::new(program).args(arguments), TOOL_LIMIT).ok().and_then(command::Finished::success)
    };
    if context.dial_only {
        return CheckResult::ok("no rule is needed, because this node only dials out");
    }
    if context.port == 0 {
        return CheckResult::skipped("the rules cannot be checked, because the node uses any free port");
    }
    let nft = output("nft", &["list", "ruleset"]).map(|rules| nft_blocks(&rules, context.port));
    // ufw keeps the accepted ports in chains of its own.
    let iptables = output("iptables", &["-S"]).map(|rules| iptables_blocks(&rules, context.port));
    let ufw =
        fs::read_to_string("/etc/ufw/ufw.conf").is_ok_and(|text| text.lines().any(|line| line.trim() == "ENABLED=yes"));
    let firewalld = fs::metadata("/run/firewalld").is_ok();
    let owner = if ufw {
        "ufw"
    } else if firewalld {
        "firewalld"
    } else {
        ""
    };
    let tool = if owner.is_empty() && iptables == Some(true) { "iptables" } else { owner };
    match (nft, iptables) {
        (nft, iptables) if nft == Some(true) || iptables == Some(true) => {
            let finding = format!("incoming connections are dropped, and no rule accepts TCP {}", context.port);
            CheckResult::warn(finding, allow(tool, context))
        }
        (None, None) if !owner.is_empty() => {
            let finding = format!("{owner} is active, but only root can read its rules");
            CheckResult::warn(finding, allow(tool, context))
        }
        (None, None) => CheckResult::skipped("the rules cannot be read (nft and iptables are missing, or need root)"),
        _ => CheckResult::ok(format!("found no rule that drops TCP {}", context.port)),
    }
}

/// How to open the ports of the node with this tool.
fn allow(tool: &str, Context { port, mdns, .. }: &Context) -> String {
    let (tcp, udp, end) = match tool {
        "ufw" => (format!("sudo ufw allow {port}/tcp"), " && sudo ufw allow 5353/udp", ""),
        "firewalld" => (
            format!("sudo firewall-cmd --permanent --add-port={port}/tcp"),
            " --add-service=mdns",
            " && sudo firewall-cmd --reload",
        ),
        "iptables" => (
            format!("sudo iptables -I INPUT -p tcp --dport {port} -j ACCEPT"),
            " && sudo iptables -I INPUT -p udp --dport 5353 -j ACCEPT",
            "",
        ),
        _ => (
            format!("accept TCP {port}"),
            " and UDP 5353",
            " in the input chain, or choose an accepted port with --listen",
        ),
    };
    format!("{tcp}{}{end}", if *mdns { udp } else { "" })
}

/// Whether nftables drops new connections to `port`. This is the case if an input chain drops packets by its policy
/// or with its last rule, and no rule accepts this port. The result is only an estimate, because named sets, the order
/// of rules and jumps are not evaluated.
fn nft_blocks(rules: &str, port: u16) -> bool {
    let mut blocks = false;
    for chain in rules.split("chain ").filter(|chain| chain.contains("hook input")) {
        let chain = chain.split_once('}').map_or(chain, |(body, _)| body);
        let drops =
            chain.contains("policy drop") || chain.lines().any(|line| is_final(line.trim(), &["drop", "reject"]));
        blocks |= drops && !accepts(rules, port, "accept");
    }
    blocks
}

/// Like [`nft_blocks`], for the output of `iptables -S`.
fn iptables_blocks(rules: &str, port: u16) -> bool {
    let lines = || rules.lines().map(str::trim);
    let drops = lines().any(|line| ["-P INPUT DROP", "-P INPUT REJECT"].contains(&line))
        || lines().any(|line| line == "-A INPUT -j DROP" || line.starts_with("-A INPUT -j REJECT"));
    drops && !accepts(rules, port, "ACCEPT")
}

/// Whether the rule has no condition.
fn is_final(line: &str, verdicts: &[&str]) -> bool {
    let mut words = line.split_whitespace().filter(|word| *word != "counter");
    words.next().is_some_and(|word| verdicts.contains(&word))
}

/// Whether a rule accepts this TCP port, alone, in a list or in a range.
fn accepts(rules: &str, port: u16, verdict: &str) -> bool {
    let has_port = |word: &str| {
        let (first, last) = word.split_once(['-', ':']).unwrap_or((word, word));
        first.parse().ok().zip(last.parse().ok()).is_some_and(|(first, last)| (first..=last).contains(&port))
    };
    let is_for_tcp = |line: &str| line.contains("tcp") || !line.contains("udp");
    rules.lines().any(|line| line.contains(verdict) && is_for_tcp(line) && line.split([' ', ',']).any(has_port))
}

/// Joins the mDNS group like the daemon, sends a question, and waits until it receives the question itself. Other
/// mDNS programs on this machine, such as avahi, can use the same port.
fn echo() -> io::Result<bool> {
    let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    sockopt::set_socket_reuseport(&socket, true)?;
    bind(&socket, &SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, MDNS_PORT))?;
    let socket = UdpSocket::from(socket);
    socket.join_multicast_v4(&MDNS_GROUP, &Ipv4Addr::UNSPECIFIED)?;
    socket.set_multicast_loop_v4(true)?;
    // Only the copy for this machine is needed, so the packet does not go to the network.
    socket.set_multicast_ttl_v4(0)?;
    let question = question(std::process::id());
    socket.send_to(&question, (MDNS_GROUP, MDNS_PORT))?;
    let deadline = Instant::now() + ECHO_LIMIT;
    let mut packet = [0; 1500];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(false);
        }
        socket.set_read_timeout(Some(left))?;
        match socket.recv_from(&mut packet) {
            Ok((length, _)) if packet[..length] == question => return Ok(true),
            Ok(_) => {}
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                return Ok(false);
            }
            Err(error) => return Err(error),
        }
    }
}

/// A DNS question for `_p2p._udp.local`, the name that libp2p uses for mDNS.
fn question(number: u32) -> Vec<u8> {
    let [.., high, low] = number.to_be_bytes();
    // Id, no flags, one question, no records.
    let mut packet = vec![high, low, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in ["_p2p", "_udp", "local"] {
        packet.push(u8::try_from(label.len()).unwrap_or(0));
        packet.extend(label.bytes());
    }
    // Root, type PTR, class IN.
    packet.extend([0, 0, 12, 0, 1]);
    packet
}

/// The IPv4 addresses of this machine, without loopback. In `fib_trie`, the line after an address says whether it is
/// local.
fn ipv4(trie: &str) -> BTreeSet<Ipv4Addr> {
    let mut found = BTreeSet::new();
    let mut leaf = None;
    for line in trie.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            leaf = address.parse::<Ipv4Addr>().ok();
        } else if line == "/32 host LOCAL" {
            found.extend(leaf.filter(|address| !address.is_loopback()));
        }
    }
    found
}

/// The IPv6 addresses of this machine that other machines can reach, without loopback and link-local addresses.
fn ipv6(interfaces: &str) -> BTreeSet<Ipv6Addr> {
    let global = |line: &str| {
        let mut fields = line.split_whitespace();
        let address = u128::from_str_radix(fields.next()?, 16).ok().map(Ipv6Addr::from_bits)?;
        // The fields are the number of the interface, the length of the prefix and the scope. The scope 0 is global.
        (fields.nth(2)? == "00").then_some(address)
    };
    interfaces.lines().filter_map(global).filter(|address| !address.is_loopback()).collect()
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    #[test]
    fn loopback_and_link_local_addresses_are_left_out() {
        let trie = "Main:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 0.0.0.0\n        /0 universe UNICAST\n     |-- 10.1.2.3\n        \
                    /32 host LOCAL\n     |-- 10.1.2.255\n        /32 link BROADCAST\n     |-- 127.0.0.1\n        /32 host LOCAL\n";
        assert_eq!(ipv4(trie), BTreeSet::from([Ipv4Addr::new(10, 1, 2, 3)]));
        let interfaces = "00000000000000000000000000000001 01 80 10 80       lo\n\
                          fe80000000000000021122fffe334455 02 40 20 80     eth0\n\
                          20010db8000000000000000000000042 02 40 00 80     eth0\nrubbish\n";
        assert_eq!(ipv6(interfaces), BTreeSet::from(["2001:db8::42".parse().unwrap()]));
    }

    #[test]
    fn a_port_in_use_is_a_problem_unless_this_node_uses_it() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let number = listener.local_addr().unwrap().port();
        let context = |running| Context::new(std::path::Path::new("/"), number, running);
        assert_eq!(port(&context(false)).state, Verdict::Bad);
        assert_eq!(port(&context(true)).state, Verdict::Good);
        drop(listener);
        assert_eq!(port(&context(false)).state, Verdict::Good);
    }

    #[test]
    fn rules_that_accept_only_ssh_block_the_port() {
        let nft = "table inet filter {\n\tchain input {\n\t\ttype filter hook input priority filter; policy drop;\n\
                   \t\ttcp dport 22 accept\n\t}\n\tchain output {\n\t\ttype filter hook output priority filter; policy accept;\n\t}\n}";
        assert!(nft_blocks(nft, 4700));
        assert!(!nft_blocks(&nft.replace("dport 22", "dport { 22, 4700 }"), 4700));
        assert!(!nft_blocks(&nft.replace("dport 22", "dport 4000-5000"), 4700));
        assert!(nft_blocks(&nft.replace("tcp dport 22", "udp dport 4700"), 4700));
        assert!(!nft_blocks(&nft.replace("policy drop", "policy accept"), 4700));
        assert!(nft_blocks(
            &nft.replace("policy drop", "policy accept").replace("22 accept", "22 accept\n\t\tcounter drop"),
            4700
        ));
        assert!(!nft_blocks("", 4700));
        let iptables = "-P INPUT ACCEPT\n-A INPUT -p tcp -m tcp --dport 22 -j ACCEPT\n-A INPUT -j REJECT --reject-with icmp-host-prohibited\n";
        assert!(iptables_blocks(iptables, 4700));
        assert!(!iptables_blocks(&iptables.replace("22", "4700"), 4700));
        assert!(!iptables_blocks("-P INPUT ACCEPT\n", 4700));
    }

    #[test]
    fn the_advice_opens_one_tcp_port_and_mdns_only_if_it_is_used() {
        let mut context = Context::new(std::path::Path::new("/"), 4700, false);
        assert_eq!(allow("ufw", &context), "sudo ufw allow 4700/tcp");
        assert_eq!(mdns(&context).state, Verdict::Skipped);
        context.mdns = true;
        assert_eq!(allow("ufw", &context), "sudo ufw allow 4700/tcp && sudo ufw allow 5353/udp");
        let ufw =
            "-P INPUT DROP\n-A INPUT -j ufw-before-input\n-A ufw-user-input -p tcp -m tcp --dport 4700 -j ACCEPT\n";
        assert!(!iptables_blocks(ufw, 4700) && iptables_blocks(ufw, 4701));
    }

    #[test]
    fn the_question_is_a_valid_dns_packet() {
        let packet = question(0x0001_0203);
        assert_eq!(packet[..6], [2, 3, 0, 0, 0, 1]);
        assert_eq!(packet[12..], *b"\x04_p2p\x04_udp\x05local\0\0\x0c\0\x01");
    }
}
