//! Keeps the uncommitted changes of a checkout within their limit. Whole files are left out, the largest first, so the
//! rest can still be applied. `node/sdk/foundations/_laptop/checkout.py` follows the same rule.

use std::io::{self, BufRead, Read as _};

/// Maximum size of the stored changes in bytes.
const DIFF_MAX: usize = 256 << 10;
/// Maximum size of the changes in memory, before those of ignored files are removed.
const READ_MAX: usize = 16 << 20;
const SECTION_START: &str = "diff --git ";
/// A line with this start and a path names a file that is missing. `git apply` skips lines before the first file.
pub const LEFT_OUT: &str = "# fnode: too large for this diff: ";
/// Maximum number of these lines.
const NAMED_MAX: usize = 200;

/// The changes of one file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DiffSection {
    /// The start of the text. It has at least the two lines that name the file and say whether it was deleted.
    text: String,
    is_whole: bool,
}

impl DiffSection {
    /// A file whose changes were not even computed.
    pub(super) fn of_huge_file(path: &str) -> Self {
        Self { text: format!("{SECTION_START}a/{path} b/{path}\n"), is_whole: false }
    }

    /// `None` for names that git has to quote.
    pub(super) fn path(&self) -> Option<&str> {
        // The line has `a/PATH b/PATH`. Both paths are the same, because renames are disabled.
        let names = self.text.lines().next()?.strip_prefix("diff --git a/")?;
        let path = names.get(..names.len().checked_sub(3)? / 2)?;
        (names.get(path.len()..)?.strip_prefix(" b/")? == path).then_some(path)
    }

    pub(super) fn is_deletion(&self) -> bool {
        self.text.lines().nth(1).is_some_and(|line| line.starts_with("deleted file mode"))
    }

    fn drop_lines(&mut self) {
        self.text = self.text.split_inclusive('\n').take(2).collect();
        self.is_whole = false;
    }
}

/// Splits the output of `git diff`, which may have any size.
pub(super) fn sections(mut diff: impl BufRead) -> io::Result<Vec<DiffSection>> {
    let (mut sections, mut size) = (Vec::<DiffSection>::new(), 0);
    let (mut line, mut begins_line) = (Vec::new(), true);
    while diff.by_ref().take(DIFF_MAX as u64).read_until(b'\n', &mut line)? > 0 {
        if begins_line && line.starts_with(SECTION_START.as_bytes()) {
            size += sections.last().map_or(0, |last| last.text.len());
            sections.push(DiffSection { text: String::new(), is_whole: true });
        }
        if let Some(section) = sections.last_mut().filter(|section| section.is_whole) {
            section.text += &String::from_utf8_lossy(&line);
            // When the memory is used up, there is still room for small edits.
            if section.text.len() > if size < READ_MAX { DIFF_MAX } else { DIFF_MAX / 64 } {
                section.drop_lines();
            }
        }
        begins_line = line.ends_with(b"\n");
        line.clear();
    }
    Ok(sections)
}

/// The stored text, and whether files are missing in it.
pub(super) fn joined(sections: &[&DiffSection]) -> (String, bool) {
    let mut by_size: Vec<usize> = (0..sections.len()).filter(|&at| sections[at].is_whole).collect();
    by_size.sort_by_key(|&at| sections[at].text.len());
    let (mut is_kept, mut size) = (vec![false; sections.len()], 0);
    for at in by_size {
        size += sections[at].text.len();
        is_kept[at] = size <= DIFF_MAX;
    }
    let chosen = |wanted: bool| sections.iter().zip(&is_kept).filter(move |(_, is_kept)| **is_kept == wanted);
    let missing = chosen(false).filter_map(|(section, _)| section.path()).take(NAMED_MAX);
    let notes: String = missing.map(|path| format!("{LEFT_OUT}{path}\n")).collect();
    let text: String = chosen(true).map(|(section, _)| section.text.as_str()).collect();
    (notes + &text, is_kept.contains(&false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_files_are_left_out_whole_and_are_named() {
        let section = |path: &str, size: usize| format!("diff --git a/{path} b/{path}\nindex\n+{}\n", "x".repeat(size));
        let [huge, large, medium, small] =
            [("a", 3 * DIFF_MAX), ("b", DIFF_MAX * 3 / 4), ("c", DIFF_MAX / 2), ("d", 9)].map(|it| section(it.0, it.1));
        let all = sections([huge, large, medium.clone(), small.clone()].concat().as_bytes()).unwrap();
        let (text, is_cut) = joined(&Vec::from_iter(&all));
        assert!(is_cut && text == format!("{LEFT_OUT}a\n{LEFT_OUT}b\n{medium}{small}"));
        assert_eq!(joined(&[&all[3]]), (small, false));
    }
}
