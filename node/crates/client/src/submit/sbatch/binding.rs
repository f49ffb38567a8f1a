//! Which GPUs of a step each of its tasks sees, as `--gpu-bind` and `--tres-bind` say.

use super::options::{SlurmOptions, take};
use super::values::count;

const REMEDY: &str = "write none, closest, single:N, per_task:N or map_gpu:LIST";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GpuBinding {
    /// Also `closest`, because all GPUs of a job count as equally close.
    All,
    /// This many tasks share each GPU.
    Single(u64),
    PerTask(u64),
    /// The position of the GPU of each task. The list repeats.
    Map(Vec<u64>),
}

impl GpuBinding {
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        let text = text.strip_prefix("verbose,").unwrap_or(text);
        match text.split_once(':') {
            None if ["none", "closest", "verbose"].contains(&text) => Some(Self::All),
            Some(("single", tasks)) => count(tasks).map(Self::Single),
            Some(("per_task", gpus)) => count(gpus).map(Self::PerTask),
            Some(("map_gpu", list)) => list.split(',').map(|it| it.parse().ok()).collect::<Option<_>>().map(Self::Map),
            _ => None,
        }
    }

    /// The part of a step's `gpus` on a node for its task with the number `local`. `None` if there are too few.
    #[must_use]
    pub fn of_task(&self, gpus: &[u64], local: u64) -> Option<Vec<u64>> {
        let count = gpus.len() as u64;
        let positions = match self {
            _ if gpus.is_empty() => 0..0,
            Self::All => 0..count,
            Self::Single(tasks) => local.checked_div(*tasks).map(|at| at % count..at % count + 1)?,
            Self::PerTask(each) => local.saturating_mul(*each)..(local + 1).saturating_mul(*each),
            Self::Map(list) => list.iter().cycle().nth(local as usize).map(|&at| at..at.saturating_add(1))?,
        };
        positions.map(|at| gpus.get(at as usize).copied()).collect()
    }
}

/// Takes both options, and returns the binding in the form of `--gpu-bind`.
///
/// # Errors
/// A binding that cannot be honoured, with the remedy.
pub fn take_binding(options: &mut SlurmOptions) -> Result<Option<String>, String> {
    let checked = |text: &str| GpuBinding::read(text).map(|_| text.to_owned());
    let of_tres = take(options, "tres-bind", |text| checked(text.strip_prefix("gres/gpu:")?), REMEDY)?;
    Ok(take(options, "gpu-bind", checked, REMEDY)?.or(of_tres))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_get_the_gpus_that_the_manual_of_srun_describes() {
        let tasks =
            |text| -> Option<Vec<_>> { (0..4).map(|at| GpuBinding::read(text)?.of_task(&[2, 3], at)).collect() };
        assert_eq!(tasks("verbose,single:2"), Some(vec![vec![2], vec![2], vec![3], vec![3]]));
        assert_eq!(tasks("map_gpu:1,0"), Some(vec![vec![3], vec![2], vec![3], vec![2]]));
        assert_eq!(tasks("none"), Some(vec![vec![2, 3]; 4]));
        for wrong in ["per_task:1", "map_gpu:2", "single:0", "mask_gpu:0x1"] {
            assert_eq!(tasks(wrong), None, "{wrong}");
        }
    }
}
