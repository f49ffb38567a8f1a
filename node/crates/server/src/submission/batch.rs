//! The headers of a batch script whose meaning depends on the cluster. The rules are in [`proto::model::batch`].

use api::error::ErrorBody;
use api::submit::{AFTER_MAX, Choices, SubmitRequest};
use daemon::{NodeHandle, ViewSnapshot};
use proto::JobId;
use proto::model::batch::{self, HeaderError};
use proto::model::job::{Dependency, GroupSpec, Trigger};
use proto::model::sharing::is_batch;
use store::GroupFilter;

use crate::describe::Names;
use crate::error::ApiError;

const TOO_FEW: &str = "--exclude, --nodelist, --partition and --constraint leave too few nodes";

pub(super) fn adapted(request: &SubmitRequest, view: &ViewSnapshot, names: &Names) -> Result<SubmitRequest, ErrorBody> {
    let mut request = request.clone();
    if is_batch(&request.command) {
        let nodes: Vec<_> = view.nodes.iter().map(|(&id, seen)| (names.name(id), &seen.capacity)).collect();
        let of_pools = names.pools.iter().flat_map(|(pool, _)| pool.labels.keys().map(String::as_str)).collect();
        let mut required = request.requirement();
        let notes = batch::adapt(&mut required, &request.env, &nodes, &of_pools).map_err(refusal)?;
        if request.node_count.as_ref().is_some_and(|count| (1..count.min as usize).contains(&required.nodes.len())) {
            return Err(refusal(HeaderError::TooFewNodes));
        }
        request.labels = proto::model::labels::user_labels(&required.labels);
        (request.nodes, request.cpu_milli, request.gpus) = (required.nodes, required.cpu_milli, required.gpus);
        Choices::edit(&mut request.env, |it| it.notes = notes);
    }
    Ok(request)
}

fn refusal(error: HeaderError) -> ErrorBody {
    match error {
        HeaderError::TooFewNodes => {
            ErrorBody::bad_input(TOO_FEW, "change these headers, or give --node before --sbatch")
        }
        HeaderError::UnknownLabel(names) => {
            let first = names.split('|').next().unwrap_or_default();
            ErrorBody::bad_input(
                format!("no node belongs to the partition or meets the constraint {names}"),
                format!("say which nodes do with fnode node label NODE {first}=yes, or remove the header"),
            )
        }
    }
}

/// Implements `--dependency=singleton`.
pub(super) fn wait_for_namesakes(node: &NodeHandle, spec: &mut GroupSpec) -> Result<(), ApiError> {
    if is_batch(&spec.command) && spec.env.contains_key(batch::SINGLETON) {
        let (user, project) = (Some(spec.user.clone()), Some(spec.project.clone()));
        for found in node.all_groups(GroupFilter { user, project, unfinished: true, ..GroupFilter::default() }) {
            let (group, record) = found?;
            if spec.after.len() < AFTER_MAX && record.submitted.is_some_and(|it| it.spec.name == spec.name) {
                spec.after.push(Dependency { on: JobId::only(group), trigger: Trigger::AllDone });
            }
        }
    }
    Ok(())
}
