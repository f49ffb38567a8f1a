//! Warns about a command that installs packages itself. The node keeps only the declared ones equal between attempts.

use std::path::Path;

use api::submit::SubmitRequest;

use super::desk::scripts;

/// The usual options of pip and uv that take no value.
const SWITCHES: [&str; 9] =
    ["-q", "--quiet", "-U", "--upgrade", "--user", "--pre", "--no-deps", "--no-cache-dir", "--isolated"];

/// `dir` is the submitted directory.
pub(super) fn find_in(dir: &Path, job: &SubmitRequest) -> Option<String> {
    let has_ranks = job.node_count.is_some_and(|count| count.max > 1);
    let may_move = job.checkpoint.is_some() || job.retries > 0 || job.preemptible;
    let scripts = scripts(dir, job);
    let package = find(&scripts).filter(|_| has_ranks || may_move || !job.array.is_empty())?;
    Some(format!(
        "the command installs {package} itself, so its version can differ between nodes and attempts; declare it in \
         requirements.txt or pyproject.toml"
    ))
}

fn find(scripts: &str) -> Option<&str> {
    let has_inline_list = scripts.contains("uv run") && scripts.contains("# /// script");
    let listed = scripts.split(['\n', ';', '&', '|']).find_map(unpinned);
    listed.or(has_inline_list.then_some("a package of its script"))
}

/// The first package that one command of a shell installs without a version.
fn unpinned(line: &str) -> Option<&str> {
    let words: Vec<&str> = line.split_whitespace().map(|word| word.trim_matches(['"', '\''])).collect();
    if words.first().is_some_and(|word| word.starts_with(['#', '`']) || ["echo", "raise"].contains(word)) {
        return None;
    }
    let is_open = |word: &&str| {
        let is_commit = |end: &str| end.len() >= 7 && end.bytes().all(|byte| byte.is_ascii_hexdigit());
        if word.starts_with("git+") {
            return !word.rsplit('@').next().is_some_and(is_commit);
        }
        word.starts_with(|it: char| it.is_ascii_alphabetic()) && !word.contains("==") && !word.contains(['/', '@'])
    };
    let pairs = || words.windows(2).map(|pair| (pair[0], pair[1]));
    let has_value = |option: &str| option.starts_with('-') && !option.contains('=') && !SWITCHES.contains(&option);
    if let Some(at) = words.iter().position(|word| *word == "uvx") {
        let is_tool =
            |&(before, word): &(&str, &str)| before == "--from" || !(has_value(before) || word.starts_with('-'));
        return pairs().skip(at).find(is_tool).map(|(_, tool)| tool).filter(is_open);
    }
    if words.contains(&"uv") && words.contains(&"run") {
        let joined = words.iter().filter_map(|word| word.strip_prefix("--with="));
        return pairs().filter(|(option, _)| *option == "--with").map(|(_, value)| value).chain(joined).find(is_open);
    }
    let at = pairs().position(|(program, verb)| ["pip", "pip3"].contains(&program) && verb == "install")?;
    let is_command =
        words[..at].iter().all(|word| word.starts_with("python") || ["sh", "bash", "-c", "-m", "uv"].contains(word));
    let packages = pairs().skip(at + 1).filter(|(before, _)| !has_value(before)).map(|(_, word)| word);
    packages.filter(|_| is_command).find(is_open)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_packages_without_a_version_are_found() {
        for (line, package) in [
            ("uv run --with timm train.py", Some("timm")),
            ("uv run --with a==1 --with 'b>2' train.py", Some("b>2")),
            ("sh -c pip install -q einops", Some("einops")),
            ("python3 -m pip install a==1 b", Some("b")),
            ("uv pip install --upgrade b", Some("b")),
            ("pip install -r requirements.txt -e . git+https://host/a@1234abc", None),
            ("pip install git+https://host/a@main", Some("git+https://host/a@main")),
            ("uvx tool", Some("tool")),
            ("uvx -q --python 3.12 tool --fast", Some("tool")),
            ("uvx --from package==1 tool", None),
            ("pip install --no-cache-dir b", Some("b")),
            ("# /// script\nuv run s.py", Some("a package of its script")),
            ("# pip install torch", None),
            ("print(\"first run pip install torch\")", None),
            ("python train.py --with dropout", None),
        ] {
            assert_eq!(find(line), package, "{line}");
        }
    }
}
