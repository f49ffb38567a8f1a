//! Finds the `#SBATCH` lines of a script, and splits them into options.

use super::options::{self, SlurmOptions};
use super::table::SlurmCommand;

/// Slurm also reads these headers of other schedulers.
const FOREIGN: [&str; 3] = ["#PBS", "#BSUB", "#SLURM"];

/// Reads the headers before the first command. Lines that only look like headers get a warning.
pub fn read(script: &str, warnings: &mut Vec<String>) -> Result<SlurmOptions, String> {
    let (mut headers, mut has_command, mut foreign) = (SlurmOptions::new(), false, None);
    for (number, line) in (1..).zip(script.lines()) {
        let text = line.trim_start();
        has_command |= !text.is_empty() && !text.starts_with('#');
        if let Some(rest) = line.strip_prefix("#SBATCH").filter(|_| !has_command) {
            read_line(rest, &mut headers).map_err(|cause| format!("line {number}: {cause}"))?;
        } else if text.get(..7).is_some_and(|start| start.eq_ignore_ascii_case("#SBATCH")) {
            let why = if has_command { "it comes after the first command" } else { "it does not begin with #SBATCH" };
            warnings.push(format!("line {number} is only a comment, as in Slurm, because {why}"));
        } else if !has_command && line.split_whitespace().next().is_some_and(|word| FOREIGN.contains(&word)) {
            foreign = foreign.or(Some(number));
        }
    }
    match (foreign, headers.remove("ignore-pbs")) {
        (Some(number), None) if !headers.is_empty() => {
            warnings.push(format!("ignoring line {number} and all other headers that do not begin with #SBATCH"));
            Ok(headers)
        }
        (Some(number), None) => {
            Err(format!("line {number}: only #SBATCH lines are read; rewrite this one, or add #SBATCH --ignore-pbs"))
        }
        _ => Ok(headers),
    }
}

fn read_line(line: &str, headers: &mut SlurmOptions) -> Result<(), String> {
    let words = words(line)?;
    match options::parse(SlurmCommand::Sbatch, &words, headers)?.first().map(String::as_str) {
        None => Ok(()),
        Some("hetjob" | "packjob" | ":") => Err("a job cannot have different parts; submit each part".to_owned()),
        Some(word) => Err(format!("{word:?} is not an option; write --NAME=VALUE, with quotes around spaces")),
    }
}

/// Splits a line at spaces outside of quotes, up to a comment.
fn words(line: &str) -> Result<Vec<String>, String> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        if let Some(cause) = proto::text::look_alike(letter).filter(|_| quote.is_none()) {
            return Err(cause);
        }
        match (quote, letter) {
            (_, '\\') => word.extend(letters.next()),
            (None, '#') => break,
            (None, '"' | '\'') => quote = Some(letter),
            (None, ' ' | '\t' | '\r') => words.push(std::mem::take(&mut word)),
            _ if quote == Some(letter) => quote = None,
            _ => word.push(letter),
        }
    }
    if quote.is_some() {
        return Err("a quote is not closed; close it".to_owned());
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_before_the_first_command_count() {
        let mut warnings = Vec::new();
        let script = "#!/bin/sh\n#SBATCH -J 'a # b' # -c 5\n\n #SBATCH -c 6\n##SBATCH -c 7\ntrue\n#SBATCH -c 8\n";
        assert_eq!(read(script, &mut warnings), Ok([("job-name", "a # b".to_owned())].into()));
        assert_eq!(warnings.iter().map(|line| &line[..6]).collect::<Vec<_>>(), ["line 4", "line 7"]);
    }

    #[test]
    fn a_wrong_line_is_named() {
        for line in ["#SBATCH -J 'a", "#SBATCH -J a b", "#SBATCH –c 2", "#SBATCH -J “a”", "#PBS -l nodes=2"] {
            let error = read(&format!("#!/bin/sh\n{line}\n"), &mut Vec::new()).unwrap_err();
            assert!(error.starts_with("line 2: ") && error.contains("; "), "{error}");
        }
    }
}
