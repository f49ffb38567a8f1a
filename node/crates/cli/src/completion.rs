//! `fnode completion`: the script for a shell, and the names of jobs and nodes for which that script asks.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use api::job::JobPage;
use api::node::Nodes;
use clap::{Arg, Command};
use clap_complete::Shell;

use crate::exit::Exit;
use crate::output::screen::short_ids;
use crate::output::write_out;
use client::Client;
use client::error::ClientError;

/// A key must not block the shell for longer.
const WAIT_MAX: Duration = Duration::from_secs(2);
const NEWEST_JOBS: u32 = 200;
/// The start of the function that completes, in the generated scripts.
const FUNCTION: &str = "_fnode() {\n";
const BASH: &str = r#"    local names
    if names=$("$1" completion bash -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null); then
        mapfile -t COMPREPLY <<<"$names"
        return 0
    fi
"#;
const ZSH: &str = r#"    local names
    if names=$("${words[1]}" completion zsh -- "${(@)words[2,CURRENT]}" 2>/dev/null); then
        compadd -- ${(f)names}
        return
    fi
"#;
const FISH: &str = r#"function __fnode_names
    set -l words (commandline -opc)
    set -l last (commandline -ct)
    $words[1] completion fish -- $words[2..] "$last" 2>/dev/null
end
complete -c fnode -n '__fnode_names >/dev/null' -f -a '(__fnode_names)'
complete -c fnode -n '__fnode_names >/dev/null' -l node -x -a '(__fnode_names)'
"#;

pub(crate) fn print_script(shell: Shell) -> Result<Exit, ClientError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut crate::args::help::whole(), "fnode", &mut script);
    let script = String::from_utf8_lossy(&script);
    let script = match shell {
        Shell::Bash => script.replacen(FUNCTION, &format!("{FUNCTION}{BASH}"), 1),
        Shell::Zsh => script.replacen(FUNCTION, &format!("{FUNCTION}{ZSH}"), 1),
        Shell::Fish => format!("{script}{FISH}"),
        _ => script.into_owned(),
    };
    write_out(script.as_bytes()).map(|()| Exit::Done)
}

pub(crate) fn given_home(words: &[String]) -> Option<PathBuf> {
    words.windows(2).find(|pair| pair[0] == "--home").map(|pair| PathBuf::from(&pair[1]))
}

/// Prints the names that begin with the last of the `words`. It fails without any, and the script goes on by itself.
pub(crate) async fn print_names(mut client: Client, words: &[String]) -> Result<Exit, ClientError> {
    let Some((start, before)) = words.split_last().filter(|(last, _)| !last.starts_with('-')) else {
        return Ok(Exit::Failed);
    };
    let root = crate::args::help::whole();
    let kind = next_argument(&root, before).and_then(Arg::get_value_names).and_then(<[_]>::first);
    let names = async {
        Ok::<Vec<String>, ClientError>(match kind.map(clap::builder::Str::as_str) {
            Some("NODE") => client.get::<Nodes>("/nodes").await?.nodes.into_iter().map(|node| node.name).collect(),
            Some("JOB" | "JOB|LINK") => {
                let jobs = client.get::<JobPage>(&format!("/jobs?limit={NEWEST_JOBS}")).await?.jobs;
                let unnamed = jobs.iter().filter(|job| job.name.is_empty() || !start.is_empty());
                let ids = short_ids(unnamed.map(|job| job.id.clone()).collect());
                jobs.into_iter().map(|job| job.name).chain(ids).collect()
            }
            _ => Vec::new(),
        })
    };
    let names = tokio::time::timeout(WAIT_MAX, names).await.unwrap_or(Ok(Vec::new()))?;
    // Colleagues choose names, and a shell would execute some characters.
    let is_plain = |name: &str| {
        name.starts_with(char::is_alphanumeric) && name.chars().all(|c| c.is_alphanumeric() || "._-@+".contains(c))
    };
    let names = BTreeSet::from_iter(names.into_iter().filter(|name| name.starts_with(start) && is_plain(name)));
    write_out(names.iter().flat_map(|name| [name, "\n"]).collect::<String>().as_bytes())?;
    Ok(if names.is_empty() { Exit::Failed } else { Exit::Done })
}

/// The argument whose value follows the `words` of a command line.
fn next_argument<'a>(root: &'a Command, words: &[String]) -> Option<&'a Arg> {
    let mut command = root;
    let mut option = None;
    let mut values = 0;
    for word in words {
        let is_named = |arg: &&Arg| {
            arg.get_long().is_some_and(|long| *word == format!("--{long}"))
                || arg.get_short().is_some_and(|short| *word == format!("-{short}"))
        };
        if option.take().is_some() {
            continue;
        } else if word == "--" {
            return None;
        } else if word.starts_with('-') {
            let needs_value = |arg: &&Arg| arg.get_num_args().is_some_and(|count| count.min_values() > 0);
            option = command.get_arguments().find(is_named).filter(needs_value);
        } else if let Some(below) = command.find_subcommand(word) {
            command = below;
        } else {
            values += 1;
        }
    }
    let repeated =
        command.get_positionals().last().filter(|arg| arg.get_num_args().is_some_and(|it| it.max_values() > 1));
    option.or_else(|| command.get_positionals().nth(values)).or(repeated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_before_show_which_name_is_wanted() {
        let root = crate::args::help::whole();
        for (line, expected) in [
            ("logs", "JOB"),
            ("--home h logs -n 5 -f", "JOB"),
            ("stop a b", "JOB"),
            ("job get a", "PATH"),
            ("run --cache --node", "NODE"),
            ("node drain", "NODE"),
            ("logs a", ""),
        ] {
            let found = next_argument(&root, &Vec::from_iter(line.split(' ').map(str::to_owned)));
            assert_eq!(found.and_then(Arg::get_value_names).map_or("", |names| names[0].as_str()), expected, "{line}");
        }
    }
}
