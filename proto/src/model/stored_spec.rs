//! The stored form of a [`GroupSpec`]. Its layout is that of the first release, so the role, the image, the inputs and the
//! origin are stored in the map of variables. Jobs see them there. No other file knows the names of these variables.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::model::id::NodeId;
use crate::model::job::GroupSpec;
use crate::model::job_options::JobOptions;
use crate::model::role::{JobOrigin, JobRole, JsonText, TrialRole, WorkspaceOrigin};
use crate::model::sweep::definition::Goal;

type Texts = BTreeMap<String, String>;
type Written = Vec<(&'static str, Option<String>)>;

/// The start of the key of an option. No variable can have it.
const OPTION_PREFIX: &str = "=";
const DEFINITION: &str = "FNODE_SWEEP_DEFINITION";
const SWEEP: &str = "FNODE_SWEEP";
const TRIAL_PLAN: &str = "FNODE_TRIAL_PLAN";
const TRIAL: &str = "FNODE_TRIAL";
const TRIAL_SEED: &str = "FNODE_TRIAL_SEED";
const TRIAL_UNTIL: &str = "FNODE_TRIAL_UNTIL";
const OBJECTIVE: &str = "FNODE_OBJECTIVE";
const GOAL: &str = "FNODE_GOAL";
const PIPELINE: &str = "FNODE_PIPELINE_ID";
const STEP: &str = "FNODE_STEP";
const STEP_PLAN: &str = "FNODE_STEP_PLAN";
/// The variable from which `fnode replica` reads its configuration.
pub const REPLICA_CONFIG: &str = "FNODE_REPLICA";
const REPLICA_OF: &str = "FNODE_REPLICA_OF";
const WORKSPACE: &str = "FNODE_WORKSPACE";
const WORKSPACE_ID: &str = "FNODE_WORKSPACE_ID";
const IMAGE: &str = "FNODE_IMAGE";
const INPUTS: &str = "FNODE_INPUTS";
const SUBMITTED_ON: &str = "FNODE_SUBMITTED_ON";
const ONLY_PROJECT: &str = "FNODE_ONLY_PROJECT";
const TOKEN: &str = "FNODE_FROM_TOKEN";
const BUNDLE_FROM: &str = "FNODE_BUNDLE_FROM";
const SCHEDULE: &str = "FNODE_SCHEDULE";
const TICK: &str = "FNODE_SCHEDULE_TICK";

/// If one of these is left after all types were read, its value is invalid.
#[rustfmt::skip]
const TYPED: [&str; 13] = [
    DEFINITION, SWEEP, TRIAL_PLAN, PIPELINE, STEP, STEP_PLAN, REPLICA_CONFIG, REPLICA_OF, WORKSPACE, WORKSPACE_ID,
    SUBMITTED_ON, SCHEDULE, TICK,
];
/// The details of a job show these in fields of their own, or not at all.
const NOT_SHOWN: [&str; 6] = [DEFINITION, STEP_PLAN, IMAGE, INPUTS, SUBMITTED_ON, BUNDLE_FROM];

/// A part of a specification that newer software has written in another form.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this version of fnode cannot read {0} of the job")]
pub struct UnreadableSpec(String);

impl GroupSpec {
    /// The variables that the job gets from its specification.
    #[must_use]
    pub fn variables(&self) -> BTreeMap<String, String> {
        let mut typed = write_role(&self.role);
        typed.extend([
            (IMAGE, self.image.as_ref().map(JsonText::text)),
            (INPUTS, self.inputs.as_ref().map(JsonText::text)),
        ]);
        let given = self.env.iter().chain(&self.unreadable).map(|(name, text)| (name.clone(), text.clone()));
        given.chain(present(typed)).chain(self.origin.variables()).collect()
    }

    /// Whether this ordinary job was made from a trial of a sweep.
    #[must_use]
    pub fn repeats_trial(&self) -> bool {
        self.env.contains_key(TRIAL)
    }

    /// The variables that users see in the details of the job.
    #[must_use]
    pub fn shown_variables(&self) -> BTreeMap<String, String> {
        let mut shown = self.shell().map(|shell| shell.shown.clone()).unwrap_or_default();
        shown.extend(self.variables().into_iter().filter(|(name, _)| !NOT_SHOWN.contains(&name.as_str())));
        shown
    }

    /// # Errors
    /// The first part that this software cannot read. The job must then not run here, and must not be copied.
    pub fn check_readable(&self) -> Result<(), UnreadableSpec> {
        let role = match &self.role {
            JobRole::Sweep { definition, plan } => {
                (DEFINITION, definition.is_readable() && plan.as_ref().is_none_or(JsonText::is_readable))
            }
            JobRole::Trial(trial) => (TRIAL_PLAN, trial.plan.as_ref().is_none_or(JsonText::is_readable)),
            JobRole::Step { plan, .. } => (STEP_PLAN, plan.as_ref().is_none_or(JsonText::is_readable)),
            JobRole::Plain | JobRole::Replica { .. } | JobRole::Workspace(_) => ("", true),
        };
        let texts = [
            role,
            (IMAGE, self.image.as_ref().is_none_or(JsonText::is_readable)),
            (INPUTS, self.inputs.as_ref().is_none_or(JsonText::is_readable)),
            (BUNDLE_FROM, self.origin.bundle_from.as_ref().is_none_or(JsonText::is_readable)),
        ];
        let names = self.unreadable.keys().chain(self.options.unknown.keys()).map(String::as_str);
        let first = texts.into_iter().filter(|text| !text.1).map(|text| text.0).chain(names).next();
        first.map_or(Ok(()), |name| Err(UnreadableSpec(name.to_owned())))
    }
}

impl Serialize for GroupSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut env = self.variables();
        env.extend(self.options.texts().into_iter().map(|(name, text)| (format!("{OPTION_PREFIX}{name}"), text)));
        if env == self.env {
            return Self::serialize(self, serializer);
        }
        Self::serialize(&Self { env, ..self.clone() }, serializer)
    }
}

impl<'de> Deserialize<'de> for GroupSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut spec = Self::deserialize(deserializer)?;
        read_types(&mut spec);
        Ok(spec)
    }
}

fn read_types(spec: &mut GroupSpec) {
    let env = &mut spec.env;
    if env.is_empty() {
        return;
    }
    let options = env.extract_if(.., |key, _| key.starts_with(OPTION_PREFIX));
    spec.options =
        JobOptions::read(options.map(|(key, text)| (key[OPTION_PREFIX.len()..].to_owned(), text)).collect()).into();
    spec.role = take(env, read_role, write_role).unwrap_or_default();
    spec.image = env.remove(IMAGE).map(JsonText::from_stored);
    spec.inputs = env.remove(INPUTS).map(JsonText::from_stored);
    spec.origin = JobOrigin::take_from(env);
    spec.unreadable = env.extract_if(.., |name, _| TYPED.contains(&name.as_str())).collect();
}

/// Takes a value only if writing it gives the same texts again.
fn take<T>(texts: &mut Texts, read: fn(&Texts) -> Option<T>, write: fn(&T) -> Written) -> Option<T> {
    let value = read(texts)?;
    let written = write(&value);
    if written.iter().any(|(name, text)| texts.get(*name) != text.as_ref()) {
        return None;
    }
    written.iter().for_each(|(name, _)| drop(texts.remove(*name)));
    Some(value)
}

fn present(written: Written) -> impl Iterator<Item = (String, String)> {
    written.into_iter().filter_map(|(name, text)| Some((name.to_owned(), text?)))
}

fn read_role(texts: &Texts) -> Option<JobRole> {
    let text = |name: &str| texts.get(name).cloned();
    let plan = text(TRIAL_PLAN).map(JsonText::from_stored);
    Some(if let Some(definition) = text(DEFINITION) {
        JobRole::Sweep { definition: JsonText::from_stored(definition), plan }
    } else if let Some(sweep) = text(SWEEP) {
        let goal = if text(GOAL).as_deref() == Some("maximize") { Goal::Maximize } else { Goal::Minimize };
        JobRole::Trial(Box::new(TrialRole {
            sweep: sweep.parse().ok()?,
            number: text(TRIAL)?.parse().ok()?,
            seed: text(TRIAL_SEED)?.parse().ok()?,
            objective: text(OBJECTIVE).map(|metric| (metric, goal)),
            plan,
            until: text(TRIAL_UNTIL).and_then(|until| until.parse().ok()),
        }))
    } else if let Some(pipeline) = text(PIPELINE) {
        let plan = text(STEP_PLAN).map(JsonText::from_stored);
        JobRole::Step { pipeline: pipeline.parse().ok()?, name: text(STEP)?, plan }
    } else if let Some(name) = text(WORKSPACE) {
        JobRole::Workspace(WorkspaceOrigin { name, id: text(WORKSPACE_ID)?.parse().ok()? })
    } else {
        text(REPLICA_CONFIG).or_else(|| text(REPLICA_OF))?;
        let revision = text(REPLICA_OF).and_then(|text| {
            let mut words = text.splitn(3, ' ');
            Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?, words.next()?.to_owned()))
        });
        JobRole::Replica { config: text(REPLICA_CONFIG), revision }
    })
}

fn write_role(role: &JobRole) -> Written {
    match role {
        JobRole::Plain => Vec::new(),
        JobRole::Sweep { definition, plan } => {
            vec![(DEFINITION, Some(definition.text())), (TRIAL_PLAN, plan.as_ref().map(JsonText::text))]
        }
        JobRole::Trial(trial) => {
            let mut written = trial.values();
            written.extend([
                (SWEEP, Some(trial.sweep.to_string())),
                (TRIAL_PLAN, trial.plan.as_ref().map(JsonText::text)),
                (TRIAL_UNTIL, trial.until.map(|until| until.to_string())),
            ]);
            written
        }
        JobRole::Step { pipeline, name, plan } => vec![
            (PIPELINE, Some(pipeline.to_string())),
            (STEP, Some(name.clone())),
            (STEP_PLAN, plan.as_ref().map(JsonText::text)),
        ],
        JobRole::Replica { config, revision } => {
            let revision = revision.as_ref().map(|(number, created, name)| format!("{number} {created} {name}"));
            vec![(REPLICA_CONFIG, config.clone()), (REPLICA_OF, revision)]
        }
        JobRole::Workspace(WorkspaceOrigin { name, id }) => {
            vec![(WORKSPACE, Some(name.clone())), (WORKSPACE_ID, Some(id.to_string()))]
        }
    }
}

impl TrialRole {
    fn values(&self) -> Written {
        let goal = |goal| if goal == Goal::Minimize { "minimize" } else { "maximize" }.to_owned();
        vec![
            (TRIAL, Some(self.number.to_string())),
            (TRIAL_SEED, Some(self.seed.to_string())),
            (OBJECTIVE, self.objective.as_ref().map(|objective| objective.0.clone())),
            (GOAL, self.objective.as_ref().map(|objective| goal(objective.1))),
        ]
    }

    /// The variables that an ordinary job needs to compute the same as this trial.
    pub(crate) fn variables_for_repetition(&self) -> impl Iterator<Item = (String, String)> + use<> {
        present(self.values())
    }
}

impl JobOrigin {
    /// The stored form, which the documents of pipelines have as well.
    #[must_use]
    pub fn variables(&self) -> BTreeMap<String, String> {
        let bundle_from = self.bundle_from.as_ref().map(JsonText::text);
        let own =
            vec![(ONLY_PROJECT, self.only_project.clone()), (TOKEN, self.token.clone()), (BUNDLE_FROM, bundle_from)];
        present(own)
            .chain(present(write_nodes(&self.submitted_on)))
            .chain(present(write_tick(&self.schedule)))
            .collect()
    }

    /// Removes the variables of an origin from `texts`, and reads them.
    pub fn take_from(texts: &mut BTreeMap<String, String>) -> Self {
        let nodes = |texts: &Texts| texts.get(SUBMITTED_ON)?.split(',').map(|node| node.parse().ok()).collect();
        let tick = |texts: &Texts| Some(texts.get(SCHEDULE).cloned().zip(texts.get(TICK).cloned()));
        Self {
            submitted_on: take(texts, nodes, |nodes: &Vec<NodeId>| write_nodes(nodes)).unwrap_or_default(),
            only_project: texts.remove(ONLY_PROJECT),
            token: texts.remove(TOKEN),
            bundle_from: texts.remove(BUNDLE_FROM).map(JsonText::from_stored),
            schedule: take(texts, tick, write_tick).flatten(),
        }
    }
}

fn write_nodes(nodes: &[NodeId]) -> Written {
    let list = || nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",");
    vec![(SUBMITTED_ON, (!nodes.is_empty()).then(list))]
}

fn write_tick(tick: &Option<(String, String)>) -> Written {
    let (name, tick) = tick.clone().unzip();
    vec![(SCHEDULE, name), (TICK, tick)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::codec::{decode_body, encode_body};
    use crate::test_support::{TWO, group, spec};

    /// Reads variables as an earlier release has stored them, and checks that no byte changes.
    fn read(variables: &[(&str, &str)]) -> GroupSpec {
        let mut stored = spec(1);
        stored.env = variables.iter().chain(&[("OWN", "1")]).map(|&(name, text)| (name.into(), text.into())).collect();
        let bytes = encode_body(&stored);
        let read: GroupSpec = decode_body(&bytes).unwrap();
        assert_eq!((encode_body(&read), read.variables()), (bytes, stored.env));
        assert!(read.env.keys().eq(["OWN"]), "{:?}", read.env);
        read
    }

    #[test]
    fn stored_variables_become_types_and_jobs_still_see_them() {
        let (id, node) = (group(1).to_string(), TWO.to_string());
        let trial = [(SWEEP, id.as_str()), (TRIAL, "3"), (TRIAL_SEED, "9"), (OBJECTIVE, "f1"), (GOAL, "maximize")];
        for (variables, role) in [
            (&[(DEFINITION, r#"{"seed":4}"#)][..], "Sweep"),
            (&trial, "Trial"),
            (&[(PIPELINE, &id), (STEP, "train"), (STEP_PLAN, "{}")], "Step"),
            (&[(REPLICA_CONFIG, "{}"), (REPLICA_OF, "2 17 digits")], "Replica"),
            (&[(WORKSPACE, "w"), (WORKSPACE_ID, &id)], "Workspace"),
            (&[(IMAGE, r#"{"name":"a:1"}"#), (INPUTS, "[]")], "Plain"),
        ] {
            let spec = read(variables);
            assert!(format!("{:?}", spec.role).starts_with(role) && spec.check_readable().is_ok(), "{spec:?}");
        }
        let origin = read(&[(SUBMITTED_ON, &node), (ONLY_PROJECT, "p"), (SCHEDULE, "nightly"), (TICK, "t")]).origin;
        assert_eq!((origin.submitted_on, origin.only_project.as_deref()), (vec![TWO], Some("p")));
        assert_eq!(origin.schedule, Some(("nightly".to_owned(), "t".to_owned())));
    }

    #[test]
    fn a_value_that_cannot_be_read_is_an_error() {
        let id = group(1).to_string();
        for variables in [
            &[(DEFINITION, r#"{"search":"newer"}"#)][..],
            &[(PIPELINE, &id), (STEP, "a"), (STEP_PLAN, "[1]")],
            &[(PIPELINE, &id), (STEP, "a"), (STEP_PLAN, r#"{"unless":"x"}"#)],
            &[(PIPELINE, "no id"), (STEP, "a")],
            &[(REPLICA_OF, "2")],
            &[(WORKSPACE, "w")],
            &[(IMAGE, "a:1")],
            &[(INPUTS, "{}")],
            &[(SUBMITTED_ON, "lab-7")],
            &[(BUNDLE_FROM, "p")],
            &[(TICK, "t")],
        ] {
            assert!(read(variables).check_readable().is_err(), "{variables:?}");
        }
    }

    #[test]
    fn internal_variables_are_not_shown_and_an_adopted_origin_keeps_its_other_parts() {
        let mut spec = read(&[(ONLY_PROJECT, "vision")]);
        spec.origin.adopt(&JobOrigin { submitted_on: vec![TWO], ..JobOrigin::default() });
        assert_eq!(spec.origin.submitted_on, [TWO]);
        assert!(spec.shown_variables().keys().eq([ONLY_PROJECT, "OWN"]));
    }
}
