//! Decides from an order alone whether a job can start warm, and which jobs may share a server. This file does no I/O.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::protocol::{JobOrder, MARKER, Output, REUSE_VARIABLE, StartOrder, WARM_SERVER_VARIABLE};

/// Version of the messages between the runner and a server. A server that does not know it refuses to work.
const VERSION: &str = "1";
/// Maximum size of the message that gives a job to a spare process. It must fit into the buffer of a socket.
const MESSAGE_MAX: usize = 128 << 10;
/// Options of the interpreter that a server can pass on to its jobs.
const OPTIONS: [&str; 4] = ["-u", "-B", "-O", "-OO"];
/// Variables with these prefixes describe one job, so a server does not get them.
const OWN_PREFIXES: [&str; 8] = [
    "FNODE_",
    "FOUNDATIONS_",
    "LAB_PROJECT",
    "LAB_API_TOKEN",
    "TMPDIR",
    "MLFLOW_TRACKING_TOKEN",
    "MASTER_PORT",
    "PET_MASTER_PORT",
];
/// Exceptions to [`OWN_PREFIXES`]. Jobs that differ in them must not share a server.
const SHARED_PREFIXES: [&str; 6] =
    ["FNODE_CLOSED_DEVICES", "FNODE_UMASK", "FNODE_HOME", "FNODE_USER", "FNODE_JOB_CPUS", "FNODE_WARM_"];
/// Says that the last descriptor of a message is the socket of a reusable process.
const SOCKET_VARIABLE: &str = "FNODE_WARM_SOCKET";

/// Jobs with the same key may share a server.
pub(in crate::runner) type WarmKey = [u8; blake3::OUT_LEN];

/// An order that can start warm.
#[derive(Debug)]
pub(in crate::runner) struct WarmPlan<'a> {
    pub(super) key: WarmKey,
    pub(super) order: &'a JobOrder,
    /// The program and its options.
    interpreter: &'a [String],
    server_path: &'a str,
    /// The name of the attempt's directory. Paths that contain it differ from job to job.
    directory: String,
    /// The variables that a server does not have, or has with another value.
    own_variables: Vec<(&'a str, &'a str)>,
}

impl<'a> WarmPlan<'a> {
    /// Returns the plan, or the reason why the job must start cold.
    pub(in crate::runner) fn of(order: &'a JobOrder) -> Result<Self, &'static str> {
        let JobOrder { start, rights } = order;
        let server_path = start.env.get(WARM_SERVER_VARIABLE).ok_or("the node has no Python package")?;
        let (interpreter, target) =
            split(&start.command).ok_or("the command is neither `python SCRIPT.py` nor `python -m MODULE`")?;
        let is_relative = |part: &str| !part.is_empty() && !part.starts_with('/');
        if start.env.get("PATH").is_some_and(|path| path.split(':').any(is_relative)) {
            return Err("PATH contains a relative directory");
        }
        if rights.may_signal || start.stdout != start.stderr {
            return Err("the job needs other rights or outputs than a server has");
        }
        // Jobs inherit the `oom_score_adj` of their server, which depends on whether they have a limit.
        let has_limit = start.memory_limit_bytes > 0;
        let mut shared = format!("{interpreter:?}{target:?}{:?}{has_limit}", rights.account).into_bytes();
        let mut own_variables = Vec::with_capacity(start.env.len());
        let directory = start.attempt.file_name();
        for (name, value) in &start.env {
            if !is_shared(name) {
                own_variables.push((name.as_str(), value.as_str()));
                continue;
            }
            let without_directory = value.contains(&directory).then(|| value.replace(&directory, ""));
            if without_directory.is_some() || name == "PYTHONPATH" {
                own_variables.push((name.as_str(), value.as_str()));
            }
            for text in [name, without_directory.as_ref().unwrap_or(value)] {
                shared.extend_from_slice(&text.len().to_le_bytes());
                shared.extend_from_slice(text.as_bytes());
            }
        }
        Ok(Self { key: blake3::hash(&shared).into(), order, interpreter, server_path, directory, own_variables })
    }

    /// Whether the process of the job may run further jobs. With a GPU it may not, because the next user of the GPU
    /// would start before its memory is free.
    pub(super) fn allows_reuse(&self) -> bool {
        let env = &self.order.start.env;
        let has_gpu = ["CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "ZE_ENABLE_PCI_ID_DEVICE_ORDER"]
            .iter()
            .any(|name| env.get(*name).is_some_and(|value| !value.is_empty()));
        env.contains_key(REUSE_VARIABLE) && !has_gpu
    }

    /// The order that starts a server. `scopes_signals` says whether each job needs a Landlock domain of its own.
    pub(super) fn server_order(&self, scopes_signals: bool) -> StartOrder {
        let start = &self.order.start;
        let shared = start.env.iter().filter(|(name, _)| is_shared(name));
        let mut env: BTreeMap<_, _> = shared.map(|(name, value)| (name.clone(), value.clone())).collect();
        if let Some(path) = env.get_mut("PYTHONPATH") {
            // The server must not import code from the directory of a job.
            let is_inside =
                |part: &str| part.contains(&self.directory) || Path::new(part).starts_with(crate::place::ROOT);
            let is_outside = |part: &&str| part.starts_with('/') && !is_inside(part);
            *path = path.split(':').filter(is_outside).collect::<Vec<_>>().join(":");
        }
        env.remove(crate::environment::PROJECT_VARIABLE);
        let arguments = [self.server_path, VERSION, if scopes_signals { "scoped" } else { "open" }];
        let command = self.interpreter.iter().cloned().chain(arguments.map(str::to_owned)).collect();
        StartOrder {
            command,
            cwd: PathBuf::from("/"),
            env,
            stdout: Output::Null,
            stderr: Output::Null,
            ..start.clone()
        }
    }

    /// The message that gives the job to the spare process `pid`. Its fields are separated by zero bytes: the process,
    /// the directory, the number of words in the command, these words, and the variables that differ between jobs.
    pub(super) fn message(&self, pid: u32, has_socket: bool) -> Option<Vec<u8>> {
        let start = &self.order.start;
        let (pid, words, marker) = (pid.to_string(), start.command.len().to_string(), start.attempt.to_string());
        let mut parts = vec![pid.as_str(), "\0", start.cwd.to_str()?, "\0", &words];
        parts.extend(start.command.iter().flat_map(|word| ["\0", word.as_str()]));
        let added = [(MARKER, marker.as_str())].into_iter().chain(has_socket.then_some((SOCKET_VARIABLE, "1")));
        let variables = self.own_variables.iter().copied().chain(added);
        let separators = 2 + start.command.len() + variables.clone().count();
        parts.extend(variables.flat_map(|(name, value)| ["\0", name, "=", value]));
        let message = parts.concat().into_bytes();
        // A zero byte inside of a field would start another field.
        let has_only_separators = message.iter().filter(|&&byte| byte == 0).count() == separators;
        (message.len() <= MESSAGE_MAX && has_only_separators).then_some(message)
    }
}

fn is_shared(name: &str) -> bool {
    let has = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
    !has(&OWN_PREFIXES) || has(&SHARED_PREFIXES)
}

/// Returns the interpreter with its options, and the words that name the script or module.
fn split(command: &[String]) -> Option<(&[String], &[String])> {
    let program = command.first().filter(|program| program.starts_with('/') || !program.contains('/'))?;
    let version = Path::new(program).file_name()?.to_str()?.strip_prefix("python")?;
    if !version.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return None;
    }
    let options = command[1..].iter().take_while(|word| OPTIONS.contains(&word.as_str())).count();
    let (interpreter, rest) = command.split_at(1 + options);
    let words = match rest.first()?.as_str() {
        "-m" => 2,
        script if script.ends_with(".py") && !script.starts_with('-') => 1,
        _ => return None,
    };
    Some((interpreter, rest.get(..words)?))
}

#[cfg(test)]
mod tests {
    use proto::{AttemptId, GroupId, JobId};

    use super::*;
    use crate::protocol::Account;

    fn order(group: u8, command: &str) -> JobOrder {
        let attempt = AttemptId { job: JobId::only(GroupId([group; 16])), epoch: 1, number: 1 };
        let work = format!("/home/jobs/{}/work", attempt.file_name());
        let env = [
            (WARM_SERVER_VARIABLE, "/sdk/foundations/_warm".to_owned()),
            ("PYTHONPATH", format!("lib:{work}:/sdk")),
            ("FNODE_USER", "ada".to_owned()),
            ("MLFLOW_TRACKING_TOKEN", format!("token-{group}")),
            ("SECRET", "a".to_owned()),
        ];
        JobOrder::from(StartOrder {
            attempt,
            command: command.split(' ').map(str::to_owned).collect(),
            cwd: work.into(),
            env: env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
            stdout: Output::Null,
            stderr: Output::Null,
            memory_limit_bytes: 0,
            cpu_milli: 0,
            timeout_s: 0,
            grace_ms: 0,
            cleanup_dir: None,
            after: None,
        })
    }

    #[test]
    fn only_scripts_and_modules_start_warm() {
        for command in ["python a.py", "/usr/bin/python3.12 -u a.py -c", "python3 -m a.b --lr=1"] {
            assert!(WarmPlan::of(&order(1, command)).is_ok(), "{command}");
        }
        for command in ["python", "python -m", "python -c a.py", "python -I a.py", "bin/python a.py", "pythonx a.py"] {
            assert!(WarmPlan::of(&order(1, command)).is_err(), "{command}");
        }
    }

    #[test]
    fn jobs_share_a_server_only_with_the_same_user_secrets_and_script() {
        let key = |order: &JobOrder| WarmPlan::of(order).expect("can start warm").key;
        let first = order(1, "python a.py --lr=1");
        assert_eq!(key(&first), key(&order(2, "python a.py --lr=2")));
        assert_ne!(key(&first), key(&order(1, "python b.py --lr=1")));
        for name in ["SECRET", "FNODE_USER", "FNODE_WARM_BUNDLE", "CUDA_VISIBLE_DEVICES"] {
            let mut other = first.clone();
            other.start.env.insert(name.to_owned(), "b".to_owned());
            assert_ne!(key(&first), key(&other), "{name}");
        }
        let mut other = first.clone();
        other.rights.account = Some(Account { uid: 1000, gid: 1000, groups: Vec::new() });
        assert_ne!(key(&first), key(&other));
    }

    #[test]
    fn a_process_is_reused_only_on_request_and_without_a_gpu() {
        let mut order = order(1, "python a.py");
        let mut allows_with = |name: &str, value: &str| {
            order.start.env.insert(name.to_owned(), value.to_owned());
            WarmPlan::of(&order).expect("can start warm").allows_reuse()
        };
        assert!(!allows_with("CUDA_VISIBLE_DEVICES", ""));
        assert!(allows_with(REUSE_VARIABLE, "1"));
        assert!(!allows_with("CUDA_VISIBLE_DEVICES", "GPU-1"));
        assert!(!allows_with("HIP_VISIBLE_DEVICES", "0"));
    }

    #[test]
    fn a_message_contains_the_variables_that_differ_between_jobs() {
        let mut order = order(1, "python a.py");
        let (work, marker) = (order.start.cwd.display().to_string(), order.start.attempt);
        order.start.env.insert("DATA".to_owned(), format!("{work}/data"));
        let message = |order: &JobOrder| WarmPlan::of(order).expect("can start warm").message(7, true);
        let expected = format!(
            "7|{work}|2|python|a.py|DATA={work}/data|MLFLOW_TRACKING_TOKEN=token-1|PYTHONPATH=lib:{work}:/sdk|\
             {MARKER}={marker}|{SOCKET_VARIABLE}=1"
        );
        assert_eq!(message(&order), Some(expected.replace('|', "\0").into_bytes()));
        order.start.env.insert("FNODE_NOTE".to_owned(), "a\0SECRET=b".to_owned());
        assert_eq!(message(&order), None);
    }

    #[test]
    fn a_server_gets_neither_the_token_nor_the_code_of_a_job() {
        let order = order(1, "python -u a.py --lr=1");
        let server = WarmPlan::of(&order).expect("can start warm").server_order(true);
        assert_eq!(server.command, ["python", "-u", "/sdk/foundations/_warm", "1", "scoped"]);
        assert_eq!(server.env["PYTHONPATH"], "/sdk");
        assert!(!server.env.contains_key("MLFLOW_TRACKING_TOKEN"));
    }
}
