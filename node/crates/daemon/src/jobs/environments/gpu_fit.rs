//! Returns a job whose packages cannot run on the GPUs that it has reserved. Only a build shows what they need, so this
//! node tells the cluster, and the job then gets no such GPU again. `proto::model::gpus::GpuNeeds` has the rule.

use proto::cluster::edits::gpu_needs_event;
use proto::cluster::environments::{EnvironmentVersions, TORCH_CODE_KEY};
use proto::model::gpus::{CHECK_VARIABLE, FITTING_GPU, GpuNeeds, USABLE_GPU};
use proto::model::job::StartFailure;

use crate::jobs::attempt::gpu_use;
use crate::jobs::attempt::layout::note_in_log;
use crate::jobs::{Jobs, LocalAttempt};

/// Packages that the job installs itself come too late for the choice of its GPUs.
pub(in crate::jobs) fn note_unchecked(run: &LocalAttempt) {
    let command = run.spec.command.join(" ");
    let mut added = command.split("--with").skip(1).filter_map(|rest| rest.split([' ', '=']).find(|it| !it.is_empty()));
    if !run.reservation.gpus.is_empty() && added.any(|package| package.contains("torch")) {
        note_in_log(
            run,
            "warning: the torch of --with may have no code for this GPU; list it in requirements.txt instead",
        );
    }
}

pub(super) async fn check(jobs: &Jobs, run: &LocalAttempt, packages: &EnvironmentVersions) -> Result<(), StartFailure> {
    if run.reservation.gpus.is_empty() || run.spec.env.get(CHECK_VARIABLE).is_some_and(|value| value == "0") {
        return Ok(());
    }
    let of_torch = packages.packages.get(TORCH_CODE_KEY).map(String::as_str);
    let Some(needs) = GpuNeeds::of_packages(&packages.packages, of_torch) else { return Ok(()) };
    let Some(unfit) = gpu_use::reserved(jobs, run).into_iter().find(|gpu| !needs.are_met_by(gpu)) else {
        return Ok(());
    };
    note_in_log(
        run,
        &format!("the packages are built for {}, so they cannot use {} here", needs.summary(), unfit.name),
    );
    if run.spec.requirement.gpu_needs().as_ref() != Some(&needs) {
        let event = gpu_needs_event(run.attempt.job.group, &needs);
        run.context.event_loop.write(event).await.map_err(|error| StartFailure::System(error.to_string()))?;
    }
    let has_other = jobs.machine.capacity().gpus.iter().any(|gpu| needs.are_met_by(gpu));
    let missing = if has_other { USABLE_GPU.to_owned() } else { format!("{FITTING_GPU} ({})", needs.summary()) };
    Err(StartFailure::DataMissing(missing))
}
