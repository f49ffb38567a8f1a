//! Shortens the lines that a progress bar has drawn again and again, for the tail of a log.

/// Keeps of each line only what its last carriage return begins. Those at the end of a line stay.
#[must_use]
pub fn last_states(log: &[u8]) -> Vec<u8> {
    let mut kept = Vec::new();
    for line in log.split_inclusive(|byte| *byte == b'\n') {
        let end = line.iter().rposition(|byte| !b"\r\n".contains(byte)).unwrap_or(0);
        let start = line[..end].iter().rposition(|byte| *byte == b'\r').map_or(0, |at| at + 1);
        kept.extend_from_slice(&line[start..]);
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_keeps_its_last_state_and_other_lines_stay() {
        assert_eq!(last_states(b"a\n\r1%\r50%\nerror\n"), b"a\n50%\nerror\n");
        assert_eq!(last_states(b"1%\r2%\r"), b"2%\r");
        assert_eq!(last_states(b"dos\r\n\r\n\n"), b"dos\r\n\r\n\n");
    }
}
