//! The ways to start or change work. Each takes all options, except those that it names here with a reason.

use super::{Options, has};
use crate::error::ErrorBody;
use crate::submit::SubmitRequest;

/// Names of options, separated by spaces, and why they are refused.
type Refused = (&'static str, &'static str);

#[derive(Debug)]
pub struct Entrance {
    refuses: &'static [Refused],
    /// The entrance that starts the work which this one changes. Its refusals hold here, too.
    of: Option<&'static Self>,
    /// Whether the work may have earlier values, which `none` and `--FLAG=false` remove.
    pub is_change: bool,
    /// Options that the command declares itself, because they mean more there.
    pub own: &'static str,
    /// Repeatable options that replace all earlier values here. Released programs rely on that.
    pub replaces: &'static str,
}

impl Entrance {
    /// # Errors
    /// Why it refuses the option.
    pub fn check(&self, name: &str) -> Result<(), String> {
        self.of.map_or(Ok(()), |of| of.check(name))?;
        self.refuses.iter().find(|(names, _)| has(names, name)).map_or(Ok(()), |(_, why)| Err((*why).to_owned()))
    }

    /// Checks a request of the HTTP API, except the options that its route has always `tolerated`.
    ///
    /// # Errors
    /// The first option that it refuses.
    pub fn check_request(&self, request: &SubmitRequest, tolerated: &str) -> Result<(), ErrorBody> {
        Options::of(request).without(tolerated).0.iter().try_for_each(|(option, _)| {
            self.check(option.name).map_err(|why| ErrorBody::bad_input(format!("--{}: {why}", option.name), ""))
        })
    }
}

const SAME_WORK: Refused = ("project name", "it stays as it is; to change it, start new work");
const ONE_NODE: Refused = (
    "nodes processes engine shared-directory separate-directories hang-timeout",
    "only a job can have ranks; use fnode submit",
);
const IN_THE_LAB: Refused = (
    "preemptible outside interruptible pool",
    "people rely on this work, so it cannot be preemptible or run outside; leave that out",
);
const NO_END: Refused = (
    "array after timeout signal retries on-lost lost-after",
    "this work runs until it is stopped, and is replaced if it is lost; leave that out",
);
const NO_RESULTS: Refused = (
    "checkpoint no-outputs no-capture archive warm cache cache-ttl no-trace files metrics writes chdir git resume-args \
     each-checkpoint",
    "it is for jobs that compute a result; leave it out",
);
const LASTING: Refused = ("input", "this work outlasts the outputs of a job; add them as a dataset or a model");
const NAMED: Refused = ("name", "the name is the first argument; leave out the option");

const EVALUATION: Refused = ("each-checkpoint", "it starts a series of jobs; use fnode submit");

pub const SUBMIT: Entrance = Entrance { refuses: &[], of: None, is_change: false, own: "", replaces: "" };
pub const RUN: Entrance = Entrance {
    refuses: &[EVALUATION, ("array", "each job of an array has its own output and files; use fnode submit")],
    ..SUBMIT
};
/// The key `options` of `fnode.toml`.
pub const PROJECT: Entrance = Entrance {
    refuses: &[
        ("project cache", "the file has a key for it; use that"),
        (
            "name array after input each-checkpoint params no-bundle chdir writes nodes processes engine \
             shared-directory separate-directories hang-timeout",
            "it does not fit all jobs of a project; give it with the command",
        ),
    ],
    ..SUBMIT
};
pub const RERUN: Entrance = Entrance { is_change: true, ..SUBMIT };
pub const SHELL: Entrance = Entrance {
    refuses: &[
        ONE_NODE,
        EVALUATION,
        (
            "array retries on-lost preemptible outside interruptible pool checkpoint resume-args warm cache cache-ttl no-trace",
            "a shell runs once, and cannot continue elsewhere; use fnode submit, and then fnode exec",
        ),
    ],
    ..SUBMIT
};
pub const SWEEP: Entrance = Entrance {
    refuses: &[
        EVALUATION,
        (
            "array params",
            "a sweep cannot have an array or parameters of its own; use max_trials and parameters in its definition",
        ),
    ],
    ..SUBMIT
};
/// `fnode sweep resume` and `extend`.
pub const SWEEP_ROUND: Entrance = Entrance { refuses: &[SAME_WORK], of: Some(&SWEEP), ..RERUN };
pub const STEP: Entrance = Entrance {
    refuses: &[EVALUATION, ("project", "all steps are in one project; write it at the top of the file")],
    ..SUBMIT
};
pub const PIPELINE_RETRY: Entrance = Entrance {
    refuses: &[
        SAME_WORK,
        EVALUATION,
        (
            "array no-outputs active-env files writes git",
            "it changes the files of the steps; write it into the pipeline, and use --fresh",
        ),
    ],
    ..RERUN
};
pub const SCHEDULE: Entrance = Entrance {
    refuses: &[EVALUATION, ("after input", "the job of a schedule cannot wait for other jobs; use a pipeline")],
    ..SUBMIT
};
pub const SCHEDULE_EDIT: Entrance = Entrance { of: Some(&SCHEDULE), replaces: "data dataset model secret", ..RERUN };
pub const SERVICE: Entrance =
    Entrance { refuses: &[NAMED, ONE_NODE, IN_THE_LAB, NO_END, NO_RESULTS, LASTING], own: "model", ..SUBMIT };
pub const SERVICE_UPDATE: Entrance = Entrance {
    refuses: &[SAME_WORK],
    of: Some(&SERVICE),
    is_change: true,
    own: "model",
    replaces: "label data dataset model secret",
};
pub const WORKSPACE: Entrance = Entrance {
    refuses: &[
        NAMED,
        ONE_NODE,
        IN_THE_LAB,
        NO_END,
        NO_RESULTS,
        LASTING,
        ("no-bundle no-entrypoint params", "a workspace has its own files and tools, and no command; leave that out"),
    ],
    own: "node",
    replaces: "dataset model",
    ..RERUN
};
