//! Takes the variables of a client's shell, and decides which ones a job gets: only those of its own user.

use api::error::{ErrorBody, ErrorCode};
use api::submit::SubmitRequest;
use api::submit::shell::{SHELL_BYTES_MAX, ShellInfo, ShellRequest};
use axum::Json;
use daemon::NodeHandle;
use proto::private::shell::{Shell, ShellOwner, ShellRef, SubmittedDirectory};
use proto::private::shell_python::PRESENT_PYTHON;
use proto::version::Pattern;
use proto::{ByteSize, GroupSpec};

use crate::auth::acting_user;
use crate::auth::guard::Caller;
use crate::auth::rights::tell_caller;
use crate::auth::rights::tokens::token_without_secrets;
use crate::error::{ApiError, ApiResult, ValidJson};

/// Maximum number of variables that a note names.
const NAMED_MAX: usize = 8;

pub(crate) async fn store(
    node: NodeHandle,
    caller: Caller,
    ValidJson(request): ValidJson<ShellRequest>,
) -> ApiResult<ShellInfo> {
    let user = match request.user.as_str() {
        "" if request.is_change => acting_user::of_request(&caller).await?,
        named => acting_user::user(&caller, named).await?,
    };
    let owner = ShellOwner { user, token: token_without_secrets() };
    let directory = SubmittedDirectory { paths: request.directories.clone(), unsent: request.unsent.clone() };
    let mut shell = Shell::of_variables(owner, &request.variables, &request.named, &directory);
    check(&request, &shell)?;
    shell.python = request.python;
    for text in request.shown.iter().filter(|text| !text.is_empty()) {
        let pattern =
            Pattern::parse(text).map_err(|error| ErrorBody::bad_input(error.to_string(), "see fnode.toml"))?;
        shell.shown.extend(shell.values.keys().filter(|name| pattern.matches(name)).cloned());
    }
    let mut reference = node.private().store_shell(&shell).await?;
    reference.replaces = if request.is_change { shell.values.into_keys().collect() } else { request.named };
    reference.adds_nothing = request.is_change;
    Ok(Json(ShellInfo::from(&reference)))
}

fn check(request: &ShellRequest, shell: &Shell) -> Result<(), ErrorBody> {
    let is_invalid = |name: &str| name.is_empty() || name.contains(['=', '\0']);
    if let Some((name, _)) = request.variables.iter().find(|(name, value)| is_invalid(name) || value.contains('\0')) {
        return Err(ErrorBody::bad_input(format!("no process can have the variable {name:?}"), "leave it out"));
    }
    request.named.iter().try_for_each(|name| api::submit::check_variable(name))?;
    let sizes = shell.values.iter().map(|(name, value)| (name.len() + value.len(), name));
    match sizes.clone().max() {
        Some((_, largest)) if sizes.map(|(size, _)| size).sum::<usize>() > SHELL_BYTES_MAX => {
            Err(ErrorBody::bad_input(
                format!("the variables of the shell have more than {}", ByteSize(SHELL_BYTES_MAX as u64)),
                format!("unset {largest}, or list it under withhold in fnode.toml"),
            ))
        }
        _ => Ok(()),
    }
}

/// Leaves `spec` one shell, which is that of its user. Call it when that user is final.
pub async fn settle(node: &NodeHandle, spec: &mut GroupSpec) -> Result<(), ApiError> {
    let Some(given) = spec.options.shell.clone() else { return Ok(()) };
    let token = token_without_secrets();
    let is_usable = |it: &&ShellRef| it.owner.user == spec.user && (token.is_none() || it.owner.token == token);
    let foreign = given.iter().find(|it| !is_usable(it));
    let mut own = given.iter().filter(is_usable);
    let mut settled = match (own.next(), foreign) {
        // The earlier work had no shell.
        (Some(first), None) if first.adds_nothing => merge(node, None, first).await?,
        (first, _) => first.cloned(),
    };
    for change in own {
        settled = merge(node, settled, change).await?;
    }
    if let Some(foreign) = foreign {
        let instead = if settled.is_some() { "the variables of your shell" } else { "no variables" };
        tell_caller(format!("the job gets {instead} in place of the private ones of {}", foreign.owner.user));
    }
    let settled = settled.map(|it| vec![ShellRef { replaces: Default::default(), adds_nothing: false, ..it }]);
    spec.edit_options(|options| options.shell = settled);
    Ok(())
}

/// Like [`settle`], for work whose request is stored too.
pub async fn settle_request(node: &NodeHandle, spec: &mut GroupSpec, job: &mut SubmitRequest) -> Result<(), ApiError> {
    settle(node, spec).await?;
    job.shell = Vec::from_iter(spec.shell().map(Into::into));
    Ok(())
}

async fn merge(node: &NodeHandle, kept: Option<ShellRef>, change: &ShellRef) -> Result<Option<ShellRef>, ApiError> {
    let changes_nothing = change.adds_nothing && change.replaces.iter().all(|name| name == PRESENT_PYTHON);
    if kept.as_ref().map_or(changes_nothing, |kept| kept.id == change.id) {
        return Ok(kept);
    }
    let earlier = match &kept {
        Some(reference) => load(node, reference).await?,
        None => Shell::default(),
    };
    let present = load(node, change).await?;
    let mut merged = earlier.clone();
    merged.merge(&present, change);
    let is_in_both = |name: &&str| merged.values.contains_key(*name) && present.values.contains_key(*name);
    let differing = listed(merged.differences(&present).into_iter().filter(is_in_both));
    if !differing.is_empty() {
        tell_caller(format!(
            "the job keeps its earlier {differing}, although your shell differs; for your value, add --env NAME"
        ));
    }
    if merged == earlier { Ok(kept) } else { Ok(Some(node.private().store_shell(&merged).await?)) }
}

async fn load(node: &NodeHandle, reference: &ShellRef) -> Result<Shell, ApiError> {
    node.private().shell(reference).await?.ok_or_else(|| {
        let hint =
            "try again when all nodes are up, or drop them with --env none and name those it needs with --env NAME";
        ErrorBody::new(ErrorCode::Unreachable, "no connected node has the variables of the earlier job", hint).into()
    })
}

/// The variables in which the shell of `new` differs from that of `old`. Without any, `new` gets the reference of `old`,
/// because each node has other ids for equal shells.
pub(crate) async fn compare(
    node: &NodeHandle,
    old: &SubmitRequest,
    new: &mut SubmitRequest,
) -> Result<Vec<String>, ApiError> {
    let ([earlier], [present]) = (&old.shell[..], &new.shell[..]) else { return Ok(Vec::new()) };
    if earlier.user != present.user || earlier.token != present.token {
        return Ok(Vec::new());
    }
    let present = load(node, &present.into()).await?;
    let Some(earlier) = node.private().shell(&earlier.into()).await? else { return Ok(Vec::new()) };
    if earlier == present {
        new.shell.clone_from(&old.shell);
    }
    Ok(earlier.differences(&present).into_iter().map(str::to_owned).collect())
}

pub(crate) fn listed<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names = Vec::from_iter(names);
    match names.split_at_checked(NAMED_MAX) {
        Some((first, more @ [_, ..])) => format!("{} and {} more", first.join(", "), more.len()),
        _ => names.join(", "),
    }
}
