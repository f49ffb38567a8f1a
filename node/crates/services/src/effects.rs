//! Says what a change of a service does, by comparing the service before and after it.

use std::collections::BTreeSet;

use rules::service::Shares;
use server::error::ApiError;
use server::preview;
use serving::StoredService;

use crate::follow::followed;

/// Notes the effects. A request for the preview ends here.
pub(crate) fn note(before: &StoredService, after: &StoredService) -> Result<(), ApiError> {
    let (old, new) = (&before.service, &after.service);
    let name = |number: u32| match after.revisions.get(&number) {
        Some(revision) => format!("revision {number} ({})", revision.source),
        None => format!("revision {number}"),
    };
    let (from, to) = (old.target(&before.state), wanted(before, after));
    let share = |shares: &Shares, number: u32| shares.get(&number).copied().unwrap_or(0);
    for number in BTreeSet::from_iter(from.keys().chain(to.keys()).copied()).into_iter().rev() {
        let (then, now) = (share(&from, number), share(&to, number));
        if then != now {
            preview::effect(format!("{} goes from {then} % to {now} % of the requests", name(number)));
        }
    }
    let shadow = old.current_shadow(&before.state);
    let new_shadow = if old.generation == new.generation { shadow } else { new.shadow };
    if shadow != new_shadow {
        shadow.into_iter().for_each(|it| preview::effect(format!("{} no longer gets copies of requests", name(it))));
        new_shadow.into_iter().for_each(|it| preview::effect(format!("{} gets copies of requests", name(it))));
    }
    let models = |shares: &Shares| {
        let revisions = shares.keys().filter_map(|number| after.revisions.get(number));
        BTreeSet::from_iter(revisions.flat_map(|revision| &revision.models).map(|model| model.name.clone()))
    };
    preview::effect_on(
        &Vec::from_iter(&models(&from) - &models(&to)),
        "model",
        ["is no longer served", "are no longer served"],
    );
    let (was_followed, is_followed) = (followed(before), followed(after));
    (&was_followed - &is_followed).iter().for_each(|it| preview::effect(format!("it no longer follows {it}")));
    (&is_followed - &was_followed).iter().for_each(|it| preview::effect(format!("it follows {it}")));
    if old.stopped != new.stopped {
        preview::effect(if new.stopped { stopping(before) } else { "it starts again".to_owned() });
    }
    if (old.min_replicas, old.max_replicas) != (new.min_replicas, new.max_replicas) {
        preview::effect(format!("it has {} to {} replicas", new.min_replicas, new.max_replicas));
    }
    if old.token_hash.is_some() && old.token_hash != new.token_hash {
        preview::effect("its present token no longer works".to_owned());
    }
    if old.user != new.user {
        preview::effect(format!("it passes from {} to {}", old.user, new.user));
    }
    preview::end()
}

/// New shares forgive the revisions that they name, although the controller has not seen them yet.
fn wanted(before: &StoredService, after: &StoredService) -> Shares {
    let StoredService { service, state, .. } = after;
    if before.service.generation == service.generation { service.target(state) } else { service.traffic.clone() }
}

pub(crate) fn stopping(stored: &StoredService) -> String {
    let replicas = preview::counted(stored.state.replicas.len(), "replica");
    format!("it stops with its {replicas}, and new requests fail")
}
