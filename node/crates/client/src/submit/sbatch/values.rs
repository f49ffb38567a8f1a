//! Parsers for the values of Slurm's options. Each returns `None` for a text that it does not understand.

use proto::model::job::IndexRanges;

/// Maximum number of names in a list of hosts, and of indices in a range with a step.
const LIST_MAX: u32 = 100_000;

pub(super) fn count(text: &str) -> Option<u64> {
    text.parse::<u32>().ok().filter(|count| *count > 0).map(u64::from)
}

/// `2` or `2-4`.
pub fn range(text: &str) -> Option<(u64, u64)> {
    let (min, max) = text.split_once('-').unwrap_or((text, text));
    count(min).zip(count(max)).filter(|(min, max)| min <= max)
}

pub(super) fn mebibytes(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len()));
    let shift = match unit.to_ascii_uppercase().as_str() {
        "K" | "KB" => 0,
        "" | "M" | "MB" => 10,
        "G" | "GB" => 20,
        "T" | "TB" => 30,
        _ => return None,
    };
    Some((u64::from(number.parse::<u32>().ok()?) << shift).div_ceil(1024))
}

/// `2` or `a100:2`. Returns the model and the number.
pub fn gpus(text: &str) -> Option<(Option<String>, u64)> {
    let (model, number) = text.split_once(':').map_or((None, text), |(model, number)| (Some(model), number));
    let number = number.parse::<u32>().ok().filter(|_| !text.contains(','))?;
    Some((model.map(str::to_owned), number.into()))
}

/// The parts of `--gres` that are about GPUs or parts of them, and the others, such as a site's scratch space.
pub fn split_gres(text: &str) -> (Option<String>, Option<String>) {
    let is_gpu = |part: &&str| {
        part.contains('$')
            || matches!(part.to_lowercase().split([':', '=']).next(), Some("gpu" | "gpus" | "shard" | "mps" | "none"))
    };
    let (gpus, others): (Vec<_>, Vec<_>) =
        text.split(',').map(|part| part.trim_start_matches("gres:").trim_start_matches("gres/")).partition(is_gpu);
    [gpus, others].map(|parts| (!parts.is_empty()).then(|| parts.join(","))).into()
}

/// The GPUs in a value of `--gres`. Other resources are not understood.
pub fn gres(text: &str) -> Option<(Option<String>, u64)> {
    match text {
        "none" => Some((None, 0)),
        "gpu" => Some((None, 1)),
        _ => {
            let rest = text.strip_prefix("gpu:")?;
            let is_model = rest.starts_with(char::is_alphabetic) && !rest.contains([':', ',']);
            if is_model { Some((Some(rest.to_owned()), 1)) } else { gpus(rest) }
        }
    }
}

/// Slurm rounds a limit up to minutes. 0 is no limit.
pub fn minutes(text: &str) -> Option<u64> {
    if ["-1", "infinite", "unlimited"].contains(&text.to_lowercase().as_str()) {
        return Some(0);
    }
    let number = |text: &str| text.parse::<u32>().ok().map(u64::from);
    let (days, clock) = text.split_once('-').map_or((None, text), |(days, clock)| (Some(days), clock));
    let parts: Vec<u64> = clock.split(':').map(number).collect::<Option<_>>()?;
    let units: &[u64] = match (days, parts.len()) {
        (_, 4..) => return None,
        (None, 1 | 2) => &[60, 1],
        _ => &[3600, 60, 1],
    };
    let seconds: u64 = parts.iter().zip(units).map(|(part, unit)| part * unit).sum();
    Some(days.map_or(Some(0), number)? * 1440 + seconds.div_ceil(60))
}

/// The value for `--array`, in which the ranges that have a step are written out.
pub(super) fn array(text: &str) -> Option<String> {
    let (ranges, limit) = text.split_at(text.find('%').unwrap_or(text.len()));
    let mut indices = Vec::new();
    for range in ranges.trim_start_matches('[').trim_end_matches(']').split(',') {
        let Some((range, step)) = range.split_once(':') else {
            indices.push(range.to_owned());
            continue;
        };
        let (first, last) = range.split_once('-')?;
        let (first, last, step) = (first.parse::<u32>().ok()?, last.parse::<u32>().ok()?, count(step)?);
        last.checked_sub(first).filter(|&span| u64::from(span) / step <= LIST_MAX.into())?;
        indices.extend((first..=last).step_by(usize::try_from(step).ok()?).map(|index| index.to_string()));
    }
    let indices = indices.join(",").parse::<IndexRanges>().ok().filter(|indices| !indices.is_empty())?;
    Some(format!("{indices}{}", if limit == "%0" { "" } else { limit }))
}

/// The names in a list such as `login,gpu[01-03,7]`.
pub fn hosts(text: &str) -> Option<Vec<String>> {
    let mut is_inside = false;
    let is_separator = |letter: char| {
        is_inside = letter == '[' || (is_inside && letter != ']');
        !is_inside && (letter == ',' || letter.is_whitespace())
    };
    let mut all = Vec::new();
    for pattern in text.split(is_separator).filter(|pattern| !pattern.is_empty()) {
        expand(pattern, &mut all)?;
    }
    Some(all).filter(|all| !all.is_empty())
}

fn expand(pattern: &str, all: &mut Vec<String>) -> Option<()> {
    let Some((before, rest)) = pattern.split_once('[') else {
        all.push(pattern.to_owned());
        return (all.len() <= LIST_MAX as usize && !pattern.contains([']', '/', '$'])).then_some(());
    };
    let (ranges, after) = rest.split_once(']')?;
    for range in ranges.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (numbers, width) = (first.parse::<u32>().ok()?..=last.parse().ok()?, first.len());
        for number in Some(numbers).filter(|numbers| !numbers.is_empty())? {
            expand(&format!("{before}{number:0width$}{after}"), all)?;
        }
    }
    Some(())
}

/// One number for each node, in Slurm's short form: `2(x3),1`.
pub fn repeated(counts: &[u64]) -> String {
    let text = |run: &[u64]| if run.len() > 1 { format!("{}(x{})", run[0], run.len()) } else { run[0].to_string() };
    counts.chunk_by(|a, b| a == b).map(text).collect::<Vec<_>>().join(",")
}

/// Divides `tasks` evenly. The first nodes get the remainder.
pub fn spread(tasks: u64, nodes: u64) -> Vec<u64> {
    (0..nodes).map(|node| tasks / nodes + u64::from(node < tasks % nodes)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_hosts_are_written_out() {
        assert_eq!(hosts("a,gpu[09-10,7]x 10.0.0.1").unwrap(), ["a", "gpu09x", "gpu10x", "gpu7x", "10.0.0.1"]);
        assert_eq!(["", "a[", "a[2-1]", "a[0-999][0-999]", "./file"].map(hosts), [const { None }; 5]);
    }

    #[test]
    fn tasks_of_nodes_have_a_short_form() {
        assert_eq!(repeated(&spread(7, 4)), "2(x3),1");
    }
}
