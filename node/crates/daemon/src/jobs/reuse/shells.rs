//! Compares the shell of a new job with that of an earlier one. Their values are private, so the log has no hash of them.
//! The coordinator fetches both, and only the names of those that differ leave it.

use proto::private::shell::Shell;
use proto::reuse::variables::{CountedVariables, is_token};
use proto::{GroupSpec, JobId};

use crate::error::NodeError;
use crate::jobs::Jobs;

/// Maximum number of variables that a reason names before the line that withholds all of them.
const NAMED_MAX: usize = 4;
const WITHHELD_MAX: usize = 100;

/// The shell of a job, without the variables that its options replace. `None` if no reachable node has it.
pub(super) async fn of_job(jobs: &Jobs, spec: &GroupSpec) -> Result<Option<Shell>, NodeError> {
    let Some(reference) = spec.shell() else { return Ok(Some(Shell::default())) };
    let Some(mut shell) = jobs.private.shell(reference).await? else { return Ok(None) };
    let is_replaced =
        |name: &str| spec.env.get(name).is_some_and(|value| (name, value.as_str()) != ("PYTHONPATH", "."));
    shell.values.retain(|name, _| !is_replaced(name) && spec.secret_variables().all(|secret| secret != name));
    Ok(Some(shell))
}

/// Why the shell of the earlier `job` gives another result. `walk` says why all variables count.
pub(super) fn difference(
    [own, theirs]: [&Shell; 2],
    counted: &CountedVariables,
    (job, walk): (JobId, Option<&str>),
) -> Option<String> {
    let mut names = Vec::from_iter(own.differences(theirs));
    names.retain(|name| !is_token(name) && counted.contains(name));
    names.truncate(WITHHELD_MAX);
    let subject = match names[..] {
        [] => return None,
        [name] => format!("the variable {name} differs"),
        _ if names.len() <= NAMED_MAX => format!("the variables {} differ", names.join(", ")),
        _ => format!("{} variables differ", names.len()),
    };
    let cause = walk.map(|walk| format!(", for which all count because it {walk}")).unwrap_or_default();
    Some(format!(
        "{subject} from job {job}{cause}; if that changes no result, put withhold = {names:?} into fnode.toml"
    ))
}

/// All readers of a job see why it runs, and a path or a port in that reason may come from a private variable. Its name
/// takes the place of its value.
pub(super) fn without_values(why: String, shell: &Shell) -> String {
    const VALUE_MIN: usize = 4;
    let mut private = Vec::from_iter(
        shell.values.iter().filter(|(name, value)| value.len() >= VALUE_MIN && !shell.shown.contains(*name)),
    );
    private.sort_by_key(|(_, value)| std::cmp::Reverse(value.len()));
    let is_of_word = |letter: char| letter.is_alphanumeric() || "-_".contains(letter);
    private.into_iter().fold(why, |why, (name, value)| {
        let mut shown = String::new();
        let mut rest = why.as_str();
        while let Some((before, after)) = rest.split_once(value.as_str()) {
            let is_whole = !before.ends_with(is_of_word) && !after.starts_with(is_of_word);
            shown.extend([before, if is_whole { "$" } else { "" }, if is_whole { name } else { value }]);
            rest = after;
        }
        shown + rest
    })
}
