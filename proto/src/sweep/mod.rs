//! Sweeps: searches over hyperparameters. A sweep is an array whose jobs are its trials. `docs/design/sweeps.md`
//! explains how the parts work together.
//!
//! | question | file |
//! | --- | --- |
//! | What is searched? | `model/sweep/`, `scale.rs`, `expression.rs` |
//! | Which parameters does a trial get? | `sample.rs`, `random.rs`, `sobol.rs`, `tpe.rs`, `parzen.rs` |
//! | What does a trial run, and what is its result? | `trial.rs`, `command.rs` |
//! | Which trial starts, pauses or stops? | `proto/rules/src/sweep/` |
//! | What is in the log? | `history/sweep_record.rs` |
//! | How do seeds count? | `seeds.rs` |
//! | How has it ended? | `outcome.rs` |
//! | Which parameters matter? | `importance.rs` |

pub mod command;
pub mod expression;
pub mod history;
pub mod importance;
mod outcome;
mod parzen;
mod random;
mod sample;
mod scale;
#[cfg(test)]
mod search_tests;
pub mod seeds;
mod sobol;
pub mod tpe;
pub mod trial;

pub use crate::history::sweep_record::{EndReason, REPORTS_MAX, Report, SweepRecord, TrialRecord};
pub use crate::model::sweep::definition::{
    Continuation, DEFAULT_OBJECTIVE, Definition, Goal, Objective, ROUNDS_MAX, Scheduler, Search, is_sweep, round_group,
};
pub use crate::model::sweep::plan::{Inheritance, TrialOrder, TrialPlan};
pub use crate::model::sweep::space::{Distribution, NESTING_MAX, Parameter, Params, Space};
pub use crate::model::sweep::spelling;
pub use outcome::{GENERATOR_FAILED, generator_id, outcome};
pub use sample::{Axis, Sampler};
pub use scale::round_to_decimals;

#[cfg(test)]
mod history_tests;
