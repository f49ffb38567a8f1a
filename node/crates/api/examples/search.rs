//! Runs searches without a cluster, for `scripts/bench tpe`. The caller computes the losses.
//!
//! The first line of the input is a JSON list of definitions. For each trial number, the program prints a list with the
//! parameters for each definition, and reads a list of their losses.

use std::error::Error;

use api::sweep_definition::parse;
use proto::sweep::tpe::{Tpe, TrialScore};
use serde_json::Value;

fn main() -> Result<(), Box<dyn Error>> {
    let mut lines = std::io::stdin().lines();
    let definitions: Vec<Value> = serde_json::from_str(&lines.next().ok_or("the input is empty")??)?;
    let sweeps = definitions.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    let mut models: Vec<Tpe> = sweeps.iter().map(|_| Tpe::default()).collect();
    for trial in 0..sweeps.iter().map(|sweep| sweep.trials).min().unwrap_or(0) {
        let trials: Vec<_> =
            sweeps.iter().zip(&models).map(|(sweep, tpe)| tpe.suggest(&sweep.definition, trial, &[])).collect();
        println!("{}", serde_json::to_string(&trials)?);
        let losses: Vec<f64> = serde_json::from_str(&lines.next().ok_or("the losses are missing")??)?;
        for ((tpe, params), loss) in models.iter_mut().zip(trials).zip(losses) {
            tpe.observe(params, TrialScore::Complete(loss));
        }
    }
    Ok(())
}
