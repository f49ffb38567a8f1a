//! Runs the command of a session in a container, with the engine's `exec`. `session/agent.rs` uses this.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use rustix::process::Signal;

use super::{ContainerPlan, EngineKind, first_process, processes};
use crate::process::{signal, variable_of};
use crate::protocol::ProcessId;

/// The engines do not pass signals on to such a command, so its processes are found by this variable.
const MARK_VARIABLE: &str = "FNODE_SESSION";
/// A job counts as running while the engine still creates its container.
const START_MAX: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(50);

pub(crate) struct ContainerEntry {
    plan: ContainerPlan,
    first: ProcessId,
    own_program: String,
    mark: String,
}

impl ContainerEntry {
    /// The container of the supervisor whose variables this process has. `None` if it does not run.
    pub(crate) async fn find() -> Option<Self> {
        let (plan, mut inside) = ContainerPlan::of_process()?;
        let started = async {
            loop {
                match first_process(&plan.home, plan.attempt) {
                    Some(first) => return first,
                    None => tokio::time::sleep(LOOK_EVERY).await,
                }
            }
        };
        let first = tokio::time::timeout(START_MAX, started).await.ok()?;
        let mark = RandomState::new().hash_one(first).to_string();
        Some(Self { plan, first, own_program: inside.remove("FNODE_BIN")?, mark })
    }

    /// The path of `fnode` inside.
    pub(crate) fn own_program(&self) -> &str {
        &self.own_program
    }

    /// The port on the machine that leads to `port`.
    pub(crate) fn port(&self, port: u16) -> Option<u16> {
        self.plan.ports.map_or(Some(port), |(outside, inside)| (port == inside).then_some(outside))
    }

    /// The call of the engine. It gives `command` the user, the variables and the limits of the container. What the
    /// user has chosen comes after the last option.
    pub(crate) fn command(&self, command: Vec<String>, terminal: Option<&str>) -> Vec<String> {
        let engine = &self.plan.engine;
        let mut words = vec![engine.program.display().to_string(), "exec".to_owned(), "--interactive".to_owned()];
        words.push(format!("--env={MARK_VARIABLE}={}", self.mark));
        words.extend(terminal.into_iter().flat_map(|kind| ["--tty".to_owned(), format!("--env=TERM={kind}")]));
        // The engines look for keys that detach their client, also in binary input. Docker does so only on a terminal.
        words.extend((engine.kind == EngineKind::Podman).then(|| "--detach-keys=".to_owned()));
        [words, vec!["--".to_owned(), self.plan.name.clone()], command].concat()
    }

    pub(crate) fn signal(&self, number: Signal) {
        for row in processes::tree(self.first) {
            if variable_of(row.id.pid, MARK_VARIABLE).is_some_and(|mark| mark == self.mark) {
                signal(row.id, number);
            }
        }
    }
}
