//! The sentences for each [`Problem`]. They follow the name of the node, as in `beta: its daemon was stopped`.
//! A cause contains no semicolon, because that separates it from its remedy.

use proto::cluster::obstacle::Obstacle;

use super::{Cause, Problem, Shortage, StopReason};

const START: &str = "run fnode start there";
const JOIN: &str = "restart it with --join and a new ticket (fnode invite)";

impl Problem {
    /// A name for programs.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match &self.cause {
            Cause::Stopped(StopReason::Requested | StopReason::Unknown) => "stopped",
            Cause::Stopped(StopReason::ReadOnlyDisk | StopReason::FailedSync) => "disk_failed",
            Cause::Crashed => "crashed",
            Cause::Unresponsive => "unresponsive",
            Cause::NoAddress => "no_address",
            Cause::NoFiles(_) => "no_files",
            Cause::Reported { kind, .. } => kind,
            Cause::Blocked(obstacle) => match obstacle {
                Obstacle::Removed | Obstacle::TicketNeeded | Obstacle::NotAdmitted => "rejected",
                Obstacle::Outdated | Obstacle::Newer => "other_release",
                Obstacle::WrongSecret => "wrong_secret",
                Obstacle::LargePackets => "large_packets",
                Obstacle::Refused => "refused",
                Obstacle::AnotherNode(_) | Obstacle::NotFnode => "address_taken",
                Obstacle::OutOfFiles => "no_socket",
                Obstacle::Filtered => "firewall",
                Obstacle::NoMachine => "no_machine",
                Obstacle::Silent => "no_answer",
                Obstacle::UnknownName | Obstacle::BadAddress => "bad_address",
                Obstacle::NoRoute => "no_route",
            },
        }
    }

    /// What is wrong, and what to do about it.
    #[must_use]
    pub fn text_and_remedy(&self) -> (String, String) {
        let address = self.address.as_deref().unwrap_or("its address");
        let at = self.address.as_ref().map(|address| format!(" at {address}")).unwrap_or_default();
        match &self.cause {
            Cause::Stopped(reason) => {
                let (how, remedy) = of_stop(*reason);
                (format!("its daemon{at} {how}"), remedy)
            }
            Cause::Crashed => (
                format!(
                    "its daemon{at} has crashed or was killed: it gave no notice, and its machine refuses connections"
                ),
                format!("{START}, and look for the cause in its log and in dmesg"),
            ),
            Cause::Unresponsive => (
                format!("its machine answers, but its daemon{at} does not respond"),
                "check the load, the memory and the disk there, and restart the daemon if it hangs".to_owned(),
            ),
            Cause::NoAddress => (
                "it has no address that this node could dial, and it has not connected".to_owned(),
                "check that its machine is on, and run fnode status there".to_owned(),
            ),
            Cause::Blocked(obstacle) => {
                let (text, remedy) = of_obstacle(*obstacle, address);
                let earlier =
                    self.earlier_stop.map(|reason| format!(" (before that, its daemon {})", of_stop(reason).0));
                (text + &earlier.unwrap_or_default(), remedy)
            }
            Cause::NoFiles(others) => (
                format!("it cannot reach {others} for files"),
                "open that port in the firewall (fnode doctor there names the rule), or start that node with \
                 --advertise HOST:PORT"
                    .to_owned(),
            ),
            Cause::Reported { report, .. } => {
                let (text, remedy) = report.rsplit_once("; ").unwrap_or((report, "run fnode doctor there"));
                (text.to_owned(), remedy.to_owned())
            }
        }
    }
}

fn of_stop(reason: StopReason) -> (&'static str, String) {
    match reason {
        StopReason::Requested => ("was stopped, by fnode shutdown or by a signal", START.to_owned()),
        StopReason::ReadOnlyDisk => (
            "has shut down, because its disk has become read-only",
            format!("repair the file system (dmesg names the error), and {START}"),
        ),
        StopReason::FailedSync => (
            "has shut down, because its disk has failed to store data",
            format!("check the disk (dmesg names the error), and {START}"),
        ),
        StopReason::Unknown => ("has shut down", format!("{START}; if nobody has stopped it, its log has the cause")),
    }
}

fn of_obstacle(obstacle: Obstacle, address: &str) -> (String, String) {
    match obstacle {
        Obstacle::Removed => (
            format!("it answers at {address} that this node was removed from the cluster"),
            "join again with an empty data directory".to_owned(),
        ),
        Obstacle::TicketNeeded => (
            format!("it answers at {address} that this node does not know the current secret of the cluster"),
            "run fnode invite there, and restart this node with --join and that ticket".to_owned(),
        ),
        Obstacle::Outdated => (
            format!("it runs a release before 0.6.0 at {address}, which this node refuses"),
            "on that machine, run fnode shutdown, install this release, and start the node as before".to_owned(),
        ),
        Obstacle::Newer => {
            (format!("it runs a release at {address} that cannot work with this one"), "upgrade this node".to_owned())
        }
        Obstacle::NotAdmitted => (
            format!("the connection to {address} ends after the handshake, because one node does not admit the other"),
            format!("if it has joined with an old ticket, {JOIN}"),
        ),
        Obstacle::WrongSecret => (
            format!("the node at {address} has another secret than this one"),
            format!("find the node that the other members reject, and {JOIN}"),
        ),
        Obstacle::LargePackets => (
            format!("the link to {address} drops large packets, while small ones arrive"),
            "give both machines an MTU that all switches and tunnels between them carry (ip link set DEVICE mtu BYTES)"
                .to_owned(),
        ),
        Obstacle::Refused => (
            format!("its machine refuses connections at {address}, so its daemon probably does not run"),
            format!("{START}; if it runs, fnode doctor there checks its port and its firewall"),
        ),
        Obstacle::AnotherNode(other) => (
            format!("another node ({}) now has its address {address}", other.short()),
            format!("if it has a new address, {JOIN}; if it was replaced, use fnode node remove"),
        ),
        Obstacle::NotFnode => (
            format!("the program at {address} does not answer as fnode does"),
            format!("look there for the program that has the port (ss -ltnp); if the node has a new address, {JOIN}"),
        ),
        Obstacle::OutOfFiles => (
            format!("this node cannot dial {address}, because it is out of open files"),
            "raise the limit of this node (LimitNOFILE or ulimit -n), and restart it".to_owned(),
        ),
        Obstacle::Filtered => (
            format!("its machine is on, but a firewall blocks {address}"),
            "run fnode doctor there, which names the rule that opens the port, and says whether the daemon runs"
                .to_owned(),
        ),
        Obstacle::NoMachine => (
            format!("no machine is found at {address}, so it is off, a cable is unplugged, or its address has changed"),
            format!("turn it on, and check the cables of both machines; if it has a new address, {JOIN}"),
        ),
        Obstacle::Silent => (
            format!("nothing answers at {address}"),
            format!(
                "check that its machine is on, and that no firewall blocks the port; if it has a new address, {JOIN}"
            ),
        ),
        Obstacle::UnknownName => (
            format!("this machine cannot resolve the name in {address}"),
            "check the DNS of this machine, and --advertise of that node".to_owned(),
        ),
        Obstacle::NoRoute => (
            format!("this machine has no route to {address}"),
            format!("check the network of this machine (ip route); if the node has a new address, {JOIN}"),
        ),
        Obstacle::BadAddress => {
            (format!("{address} cannot be dialled"), "check --listen and --advertise of that node".to_owned())
        }
    }
}

impl Shortage {
    /// The value of [`super::SHORTAGE_FACT`].
    #[must_use]
    pub fn report(self) -> &'static str {
        match self {
            Self::Processes => {
                "it is out of processes, so it cannot start jobs; stop the job or the program that has too many \
                 (ps -eLf), or raise the limit (TasksMax or ulimit -u)"
            }
            Self::OpenFiles => {
                "it is out of open files, so it cannot start jobs or accept connections; raise the limit \
                 (LimitNOFILE or ulimit -n), and restart the node"
            }
        }
    }
}
