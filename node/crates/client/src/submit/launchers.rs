//! Warns about commands that would train alone on each node of a job, would never meet, or would meet another job.

use std::path::Path;

use api::submit::SubmitRequest;

/// `dir` is the submitted directory.
pub(super) fn find_in(dir: Option<&Path>, job: &SubmitRequest) -> Option<String> {
    if job.engine.is_some() || super::sbatch::is_batch(&job.command) {
        return None;
    }
    let line = job.command.join(" ");
    let line = format!("{line}\n{}", named_files(dir, &line, ".sh"));
    let has_nodes = job.node_count.is_some_and(|count| count.max > 1);
    let slip = has_nodes.then(|| find(&line, &named_files(dir, &line, ".py"), job.processes.is_some())).flatten();
    slip.or_else(|| find_fixed_port(&line)).map(str::to_owned)
}

fn named_files(dir: Option<&Path>, text: &str, ending: &str) -> String {
    let paths = text.split_whitespace().filter(|word| word.ends_with(ending));
    paths.filter_map(|path| Some(super::desk::read(&dir?.join(path)))).collect()
}

/// The launcher of DeepSpeed ignores `MASTER_PORT`.
fn find_fixed_port(line: &str) -> Option<&'static str> {
    let is_prefix = |word: &&str| word.contains('=') || ["sh", "bash", "-c", "env", "exec", "uv", "run"].contains(word);
    let mut programs =
        line.split(['\n', ';', '&']).filter_map(|part| part.split_whitespace().find(|it| !is_prefix(it)));
    (programs.any(|program| Path::new(program).ends_with("deepspeed")) && !line.contains("--master_port")).then_some(
        "the launcher of DeepSpeed always takes port 29500, so two such jobs on one node collide; use torchrun, or \
         sh -c 'deepspeed --master_port $MASTER_PORT …'",
    )
}

/// `line` is the command with its shell scripts, and `code` the Python files that they name.
fn find(line: &str, code: &str, has_processes: bool) -> Option<&'static str> {
    let line = line.replace("--num-", "--num_").replace('=', " ").replace("no-ssh", "no_ssh");
    let words: Vec<&str> = line.split_whitespace().map(|word| word.rsplit('/').next().unwrap_or(word)).collect();
    let (has, follows) = (|word| words.contains(&word), |pair: [&str; 2]| words.windows(2).any(|it| it == pair));
    let is_torchrun = has("torchrun") || has("torch.distributed.run") || has("torch.distributed.launch");
    let is_accelerate = follows(["accelerate", "launch"]);
    let is_deepspeed =
        words.iter().position(|word| *word == "deepspeed").is_some_and(|at| at == 0 || !words[at - 1].starts_with('-'));
    let is_lightning = code.contains("lightning") && ["Trainer(", "Fabric("].iter().any(|call| code.contains(call));
    let joins =
        ["init_process_group", "init_distributed", "distributed.initialize", "lightning", "RANK", "MASTER_ADDR"];
    Some(if has_processes && (is_torchrun || is_accelerate || is_deepspeed) {
        "--processes starts the ranks itself, and the launcher in the command would start them again; use one of the two"
    } else if is_torchrun && (has("--standalone") || follows(["--nnodes", "1"])) {
        "with --standalone or --nnodes 1, torchrun does not join the other nodes; leave that out"
    } else if is_accelerate && !has("--num_machines") {
        "accelerate launch trains alone on each node; use torchrun in its place, or --processes with python"
    } else if is_deepspeed && !is_torchrun && !has("--no_ssh") {
        "the launcher of DeepSpeed trains alone on each node; use torchrun in its place"
    } else if is_lightning && !code.contains("num_nodes") && !line.contains("num_nodes") {
        "without num_nodes, Lightning trains alone on each node; pass num_nodes=int(os.environ[\"FNODE_NODES\"])"
    } else if !(is_torchrun || is_accelerate || is_deepspeed || has_processes)
        && ["torch", "jax", "accelerate", "transformers"].iter().any(|name| code.contains(name))
        && (!joins.iter().any(|word| code.contains(word))
            || code.contains("init_process_group") && !code.contains("spawn"))
    {
        "nothing starts the ranks, so the nodes will not train together; use torchrun, or add --processes"
    } else {
        return None;
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_train_alone_are_found() {
        let (torch, lightning) =
            ("import torch; torch.distributed.init_process_group()", "import lightning\nTrainer()");
        for (line, code, has_processes, word) in [
            ("torchrun --standalone t.py", torch, false, "--standalone"),
            ("/env/bin/torchrun --nnodes=1 t.py", torch, false, "--nnodes 1"),
            ("torchrun t.py", torch, true, "start them again"),
            ("accelerate launch t.py", "", false, "accelerate launch"),
            ("deepspeed t.py", "", false, "DeepSpeed"),
            ("torchrun t.py", lightning, false, "num_nodes"),
            ("python t.py", torch, false, "nothing starts"),
            ("python t.py", "from transformers import Trainer", false, "nothing starts"),
        ] {
            assert!(find(line, code, has_processes).is_some_and(|slip| slip.contains(word)), "{line}");
        }
        for (line, code, has_processes) in [
            ("torchrun t.py --strategy deepspeed", torch, false),
            ("python t.py", torch, true),
            ("python t.py", "import torch, lightning\nTrainer(num_nodes=2)", false),
            ("accelerate launch --num-machines 2 t.py", torch, false),
            ("hostname", "", false),
        ] {
            assert_eq!(find(line, code, has_processes), None, "{line}");
        }
    }
}
