//! The rights of one request: who has sent it, in the terms of `proto::people`, and the policy at that moment.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::job::names::NameContext;
use daemon::{NodeHandle, unix_ms};
use proto::people::{Actor, Level, Policy, Token};

use super::tokens::{id_of, invalid_token, token_of};
use crate::auth::guard::Caller;
use crate::auth::sessions::Person;
use crate::error::ApiError;
use local::accounts::own_name;

pub struct Rights {
    pub(crate) policy: Arc<Policy>,
    pub(crate) actor: Actor,
    /// How the node knows the caller.
    pub(crate) via: String,
    /// The hash of the token that the request or its session has.
    token: Option<String>,
    /// The id of that token, or of the one from which the calling job comes.
    pub(crate) from_token: Option<String>,
    pub(crate) caller: Caller,
    pub(crate) names: NameContext,
    pub(crate) is_from_page: bool,
    noted: Mutex<Noted>,
}

/// What the handler has found out for the audit.
#[derive(Clone, Default)]
pub(crate) struct Noted {
    pub(crate) project: String,
    /// The project of a check that has failed since. A handler may go on after that, and succeed in `project`.
    pub(crate) refused_in: Option<String>,
    pub(crate) target: String,
    /// Replaces the action of the route.
    pub(crate) change: Option<String>,
    /// Whether the request enters a job. That is recorded even while the audit is off.
    pub(crate) is_session: bool,
    /// Whether the request changes who gets the nodes. That is also recorded while the audit is off.
    pub(crate) is_lever: bool,
    /// For the caller: what the names in the request meant, and other notes.
    pub(crate) names: BTreeSet<String>,
    /// These three belong to `preview.rs`.
    pub(crate) effects: Vec<String>,
    pub(crate) is_preview: bool,
    pub(crate) has_previewed: bool,
    /// What the handler has done, in its own words.
    pub(crate) done: String,
}

impl Rights {
    pub(crate) fn new(node: &NodeHandle, caller: &Caller, person: Option<&Person>) -> Result<Self, ApiError> {
        let (policy, account) = (node.policy()?, own_name());
        let owner = |user: &str| Actor { node_account: Some(account.to_owned()), ..Actor::user(user) };
        let (mut from_token, mut home) = (None, None);
        let (mut actor, mut via) = match caller {
            Caller::Owner { uid: 0 } if !rustix::process::getuid().is_root() => (owner("root"), "account".to_owned()),
            Caller::Owner { .. } => (owner(account), "account".to_owned()),
            Caller::Loopback => (owner(account), "token of the node".to_owned()),
            Caller::User { name } => (Actor::user(name), "account".to_owned()),
            Caller::Reader { name } => (Actor { scope: Level::Read, ..Actor::user(name) }, String::new()),
            Caller::Job(job) => {
                // The limit also holds after the last token was revoked, when the policy is empty again.
                let spec = node.group(job.id.group)?.and_then(|group| group.submitted).map(|it| it.spec);
                from_token = spec.as_deref().and_then(token_of).map(str::to_owned);
                home = spec.as_ref().map(|spec| spec.project.clone());
                let project = spec.and_then(|spec| spec.origin.only_project.clone());
                (Actor { project, scope: Level::Write, ..Actor::user(&job.user) }, format!("job {}", job.id))
            }
            // They reach only the files of the page and its login. No project has an empty name.
            Caller::Anonymous { .. } | Caller::Stranger | Caller::UnknownJob | Caller::Unexamined => {
                (Actor { project: Some(String::new()), scope: Level::Read, ..Actor::user("") }, String::new())
            }
        };
        let token = person.and_then(|person| person.token.clone());
        if let Some(hash) = &token {
            let known = policy.token(hash, unix_ms()).ok_or_else(invalid_token)?;
            (actor.project, actor.scope) = (known.project.clone(), actor.scope.min(known.scope));
            via = format!("token {}", id_of(hash));
            from_token = Some(id_of(hash).to_owned());
        } else if person.is_some() {
            "page".clone_into(&mut via);
        }
        let project = home.or_else(|| actor.project.clone()).unwrap_or_default();
        // People who share the node's account tell their names apart, also in the web UI.
        let named = person.filter(|_| actor.node_account.is_some() && policy.acts_for_all(&actor));
        let user = named.map_or(&actor.user, |person| &person.user).clone();
        let names = NameContext { user, project, ..NameContext::default() };
        Ok(Self {
            policy,
            actor,
            via,
            token,
            from_token,
            caller: caller.clone(),
            names,
            is_from_page: false,
            noted: Mutex::default(),
        })
    }

    /// Adds what the client says about its names. Only a caller who may submit for others can be another user.
    pub(crate) fn with_names(mut self, mut names: NameContext) -> Self {
        if names.user.is_empty() || !self.policy.acts_for_all(&self.actor) {
            names.user = self.names.user;
        }
        if !self.names.project.is_empty() {
            names.project = self.names.project;
        }
        self.names = names;
        self
    }

    /// The rights of the same caller now. Fails if its token is no longer valid.
    pub(crate) fn renewed(&self, node: &NodeHandle) -> Result<Self, ApiError> {
        let (actor, via, token) = (self.actor.clone(), self.via.clone(), self.token.clone());
        let (from_token, caller, names) = (self.from_token.clone(), self.caller.clone(), self.names.clone());
        let renewed = Self {
            policy: node.policy()?,
            actor,
            via,
            token,
            from_token,
            caller,
            names,
            is_from_page: self.is_from_page,
            noted: Mutex::default(),
        };
        if renewed.token.is_some() && renewed.token().is_none() { Err(invalid_token()) } else { Ok(renewed) }
    }

    pub(crate) fn token(&self) -> Option<&Token> {
        self.policy.token(self.token.as_ref()?, unix_ms())
    }

    pub(crate) fn token_hash(&self) -> Option<&str> {
        self.token.as_deref()
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.policy.check_admin(&self.actor).is_ok()
    }

    pub(crate) fn has(&self, project: &str, level: Level) -> bool {
        self.policy.check(&self.actor, project, level).is_ok()
    }

    pub(crate) fn note_project(&self, project: &str) {
        project.clone_into(&mut self.noted().project);
    }

    pub(super) fn note_check(&self, project: &str, has_passed: bool) {
        self.noted().refused_in = (!has_passed).then(|| project.to_owned());
        if has_passed {
            self.note_project(project);
        }
    }

    pub(crate) fn note_target(&self, target: String) {
        self.noted().target = target;
    }

    pub(crate) fn noted(&self) -> MutexGuard<'_, Noted> {
        self.noted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
