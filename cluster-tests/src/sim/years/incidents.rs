//! What happens to the lab: faults, and the actions of its operator. Wrong clocks, limits and silent damage last
//! beyond one incident, so they meet later incidents.

use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use super::super::Violation;
use super::machine::{FileCondition, LabMachine};
use super::{DAY_MS, Lab, ROUNDS_MAX};

impl Lab {
    pub(super) fn cause_incident(&mut self) -> Result<(), Violation> {
        let any = self.rng.random_range(0..self.machines.len());
        match self.rng.random_range(0..12) {
            0 => self.lose_disks(any)?,
            1 | 2 => self.replace_oldest()?,
            3 => self.expect_no_flood(|lab| lab.reboot(any))?,
            4 => self.leave_for_months(any)?,
            5 | 6 => self.shift_clock(any),
            7 | 8 => self.rot(),
            9 => self.refuse_writes(any)?,
            _ => {
                self.change_limits();
                self.reboot(any)?;
            }
        }
        Ok(())
    }

    /// An archive has a large disk and no retention time.
    pub(super) fn join(&mut self, is_archive: bool) {
        let disk_bytes = if is_archive || self.rng.random() { 100_000 } else { self.rng.random_range(700..6_000) };
        let has_retention = !is_archive && self.rng.random_bool(self.retention_share);
        let days = has_retention.then(|| self.rng.random_range(10..300_u64));
        let retention_ms = days.map(|days| days * DAY_MS + DAY_MS / 2);
        self.machines.push(LabMachine { number: self.joined, disk_bytes, retention_ms, ..LabMachine::default() });
        self.joined += 1;
        self.note(self.machines.len() - 1, format_args!("joins with {disk_bytes} bytes, retention {days:?}"));
    }

    /// One disk fewer than the number of copies dies.
    fn lose_disks(&mut self, first: usize) -> Result<(), Violation> {
        let dead = Vec::from_iter((1..self.copies).map(|next| (first + next) % self.machines.len()));
        for &machine in &dead {
            self.round(Some(machine))?;
        }
        dead.iter().for_each(|&machine| self.machines[machine].files.clear());
        self.coverage.count("disk lost");
        self.settle()?;
        self.machines.retain(LabMachine::is_up);
        dead.iter().for_each(|_| self.join(false));
        Ok(())
    }

    fn replace_oldest(&mut self) -> Result<(), Violation> {
        if self.machines.len() <= 5 {
            self.expect_no_flood(|lab| {
                lab.join(false);
                Ok(())
            })?;
        }
        self.note(0, format_args!("is drained"));
        self.machines[0].is_drained = true;
        for _ in 0..ROUNDS_MAX {
            match self.drain_progress(0) {
                (true, _) => self.round(None)?,
                (false, true) => {
                    self.coverage.count("removal refused");
                    self.join(true);
                }
                (false, false) => {
                    self.check_handed_over(0)?;
                    self.note(0, format_args!("is removed"));
                    self.machines.remove(0);
                    self.coverage.count("member removed");
                    return Ok(());
                }
            }
        }
        Err(Violation::new("I19", "a drain does not end".to_owned()))
    }

    fn reboot(&mut self, machine: usize) -> Result<(), Violation> {
        self.round(Some(machine))?;
        self.now_ms += self.rng.random_range(1_000..500_000);
        self.round(None)?;
        self.machines[machine].down_since_ms = None;
        Ok(())
    }

    fn leave_for_months(&mut self, machine: usize) -> Result<(), Violation> {
        self.round(Some(machine))?;
        self.skip_days(70);
        self.use_cluster();
        self.settle()?;
        self.note(machine, format_args!("returns"));
        self.machines[machine].down_since_ms = None;
        Ok(())
    }

    /// At most one clock is wrong at a time.
    fn shift_clock(&mut self, machine: usize) {
        let days = if self.rng.random() { self.rng.random_range(-800..800_i64) } else { 0 };
        self.machines.iter_mut().for_each(|it| it.clock_ahead_ms = 0);
        self.machines[machine].clock_ahead_ms = days * DAY_MS.cast_signed();
        self.note(machine, format_args!("is {days} days ahead, and all other clocks are right"));
    }

    /// Damages each file of an item on one machine. Often no copy stays complete.
    fn rot(&mut self) {
        let Some(set) = self.sets.values().choose(&mut self.rng) else { return };
        for &file in &set.files {
            if let Some(machine) = self.machines.iter_mut().filter(|it| it.has(file)).choose(&mut self.rng) {
                machine.files.insert(file, FileCondition::Rotten);
            }
        }
    }

    fn refuse_writes(&mut self, machine: usize) -> Result<(), Violation> {
        self.use_cluster();
        self.note(machine, format_args!("cannot write for a while"));
        self.machines[machine].refuses_writes = true;
        self.settle()?;
        self.machines[machine].refuses_writes = false;
        Ok(())
    }

    /// Several nodes get a limit at once, so they want to give up the same copies.
    fn change_limits(&mut self) {
        for machine in 0..self.machines.len() {
            let limit = self.rng.random_bool(0.4).then(|| self.rng.random_range(0..=self.machines[machine].used()));
            self.machines[machine].blobs_max = limit;
            self.note(machine, format_args!("has the limit {limit:?}"));
        }
    }
}
