//! Warns about code that would compute on the GPUs of other jobs, or on the CPU because the job asks for no GPU.

use std::path::Path;

use api::node::Nodes;
use api::submit::SubmitRequest;

use super::desk::{read, scripts};
use crate::Client;

const VARIABLE: &str = "CUDA_VISIBLE_DEVICES";
/// Maximum number of Python files that are read because the command or its scripts name them.
const NAMED_MAX: usize = 20;

/// `dir` is the submitted directory.
pub(super) async fn find_in(client: &mut Client, dir: &Path, job: &SubmitRequest) -> Option<String> {
    let text = with_named_files(&dir.join(job.chdir.as_deref().unwrap_or_default()), &scripts(dir, job));
    let has_gpus = job.gpus > 0;
    let hint = find(&text, has_gpus)?;
    // A hint is no reason to fail a submission.
    (has_gpus || client.get::<Nodes>("/nodes").await.ok()?.nodes.iter().any(|it| !it.gpus.is_empty())).then_some(hint)
}

fn find(code: &str, has_gpus: bool) -> Option<String> {
    let mut lines = code.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    if lines.clone().any(chooses_gpus) {
        return Some(format!("the code sets {VARIABLE}, so it may take the GPUs of other jobs; use only --gpus"));
    }
    let hint = "the code names cuda, but the job gets no GPU; add --gpus 1 if it needs one";
    (!has_gpus && lines.any(names_cuda)).then(|| hint.to_owned())
}

/// `text` and the Python files that it names, also as modules after `-m`.
fn with_named_files(start: &Path, text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    let files = words.iter().filter(|word| word.ends_with(".py")).map(|word| (*word).to_owned());
    let modules = words.windows(2).filter(|pair| pair[0] == "-m").map(|pair| pair[1].replace('.', "/") + ".py");
    let named = files.chain(modules).filter(|path| !path.starts_with('/')).take(NAMED_MAX);
    named.map(|path| read(&start.join(path)) + "\n").chain([text.to_owned()]).collect()
}

/// Hiding all GPUs is harmless, and so is a value that is derived from the given one.
fn chooses_gpus(line: &str) -> bool {
    let Some((before, after)) = line.split_once(VARIABLE) else { return false };
    let after = after.trim_start_matches(['"', '\'', ']']);
    let value = if before.contains("putenv(") { after.strip_prefix(',') } else { after.trim_start().strip_prefix('=') };
    let is_assignment = !before.contains("print") && !before.contains("echo") && !before.ends_with(['$', '{']);
    value.is_some_and(|value| {
        let hides = ["=", "\"\"", "''", "-1", "\"-1", "'-1"].iter().any(|start| value.trim_start().starts_with(start));
        let is_empty = value.is_empty() || (after.starts_with("= ") && !before.ends_with(['"', '\'']));
        is_assignment && !hides && !is_empty && !value.contains(VARIABLE)
    })
}

fn names_cuda(line: &str) -> bool {
    [".cuda(", "\"cuda", "'cuda"].iter().any(|word| line.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_code_that_picks_its_own_gpus_is_found() {
        for (line, is_found) in [
            ("os.environ[\"CUDA_VISIBLE_DEVICES\"] = \"0,1\"", true),
            ("os.environ['CUDA_VISIBLE_DEVICES']= args.gpu", true),
            ("os.putenv('CUDA_VISIBLE_DEVICES', '2')", true),
            ("export CUDA_VISIBLE_DEVICES=3", true),
            ("CUDA_VISIBLE_DEVICES=$GPU python train.py", true),
            ("CUDA_VISIBLE_DEVICES= python test.py", false),
            ("os.environ['CUDA_VISIBLE_DEVICES'] = '-1'", false),
            ("os.environ['CUDA_VISIBLE_DEVICES'] = ''", false),
            ("os.environ.setdefault('CUDA_VISIBLE_DEVICES', '0')", false),
            ("if os.environ['CUDA_VISIBLE_DEVICES'] == '0':", false),
            ("CUDA_VISIBLE_DEVICES=${CUDA_VISIBLE_DEVICES:-0} python t.py", false),
            ("echo CUDA_VISIBLE_DEVICES=1", false),
        ] {
            assert_eq!(chooses_gpus(line), is_found, "{line}");
        }
    }
}
