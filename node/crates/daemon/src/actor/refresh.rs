//! Looks for changes of the machine that have causes outside of this program.

use proto::Input;

use super::LoopActor;
use crate::spawn;
use crate::task_report::TaskReport;

impl LoopActor {
    /// Checks for changes that have causes outside of this program.
    pub(super) fn refresh(&mut self) {
        self.refresh_capacity();
        self.attempts.remove_unused_dirs();
        let jobs = self.jobs.clone();
        spawn::blocking(move || jobs.remove_unused_short_paths());
    }

    pub(super) fn refresh_capacity(&mut self) {
        let (machine, reports) = (self.machine.clone(), self.reports.0.clone());
        let data_wanted = self.core.view().data_wanted();
        self.state.data_wanted.clone_from(&data_wanted);
        spawn::blocking(move || {
            if let Some(capacity) = machine.refresh(data_wanted) {
                let _ = reports.send(TaskReport::Input(Input::Capacity(Box::new(capacity))));
            }
        });
    }

    /// GPU drivers can take seconds to respond. The node accepts jobs before that.
    pub(super) fn probe_gpus(&self) {
        let (machine, reports) = (self.machine.clone(), self.reports.0.clone());
        spawn::blocking(move || {
            machine.probe_gpus(|capacity| {
                let _ = reports.send(TaskReport::Input(Input::Capacity(Box::new(capacity))));
            });
        });
    }
}
