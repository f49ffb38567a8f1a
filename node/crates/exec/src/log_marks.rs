//! Keeps the two streams of a job apart in its one log. The runner writes a mark wherever the stream changes, and
//! `fnode run` divides the log there.
//!
//! The marks are escape sequences that choose the default font. A reader that does not know them, such as a terminal or
//! the release before, therefore shows the same text.

/// With this variable in its order, a job gets a pipe for each stream.
pub const VARIABLE: &str = "FNODE_STREAMS_APART";
const TO_ERRORS: &[u8] = b"\x1b[10;10;010m";
const TO_OUTPUT: &[u8] = b"\x1b[10;010;10m";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum JobStream {
    /// A log begins with it.
    #[default]
    Output,
    Errors,
}

impl JobStream {
    /// What the log has before the bytes of this stream.
    pub(crate) fn mark(self) -> &'static [u8] {
        match self {
            Self::Output => TO_OUTPUT,
            Self::Errors => TO_ERRORS,
        }
    }
}

/// Reads a log that arrives in pieces.
#[derive(Default)]
pub struct LogSplitter {
    stream: JobStream,
    /// What may be the start of a mark.
    held: Vec<u8>,
}

impl LogSplitter {
    /// The bytes of the job in the next `piece`, with their streams.
    pub fn split(&mut self, piece: &[u8]) -> Vec<(JobStream, Vec<u8>)> {
        let all = [&std::mem::take(&mut self.held), piece].concat();
        let (mut parts, mut start, mut end) = (Vec::new(), 0, all.len());
        for at in memchr::memchr_iter(TO_ERRORS[0], &all) {
            let streams = [JobStream::Output, JobStream::Errors];
            if let Some(next) = streams.into_iter().find(|it| all[at..].starts_with(it.mark())) {
                parts.push((std::mem::replace(&mut self.stream, next), all[start..at].to_vec()));
                start = at + next.mark().len();
            } else if streams.iter().any(|it| it.mark().starts_with(&all[at..])) {
                end = at;
            }
        }
        parts.push((self.stream, all[start..end].to_vec()));
        parts.retain(|(_, bytes)| !bytes.is_empty());
        self.held = all[end..].to_vec();
        parts
    }

    /// What is left at the end of a log. The next piece begins another log.
    pub fn finish(&mut self) -> (JobStream, Vec<u8>) {
        let Self { stream, held } = std::mem::take(self);
        (stream, held)
    }
}

/// A whole log, as people read it.
#[must_use]
pub fn without_marks(log: &[u8]) -> Vec<u8> {
    let mut splitter = LogSplitter::default();
    let parts = splitter.split(log);
    parts.into_iter().chain([splitter.finish()]).flat_map(|(_, bytes)| bytes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_streams_are_the_same_wherever_the_log_is_cut() {
        let log = [b"a\x1b[1m", TO_ERRORS, b"slow\n", TO_OUTPUT, b"b\x1b[10"].concat();
        for size in 1..=log.len() {
            let mut splitter = LogSplitter::default();
            let mut parts: Vec<_> = log.chunks(size).flat_map(|piece| splitter.split(piece)).collect();
            parts.push(splitter.finish());
            let of = |stream| parts.iter().filter(|it| it.0 == stream).flat_map(|it| it.1.clone()).collect::<Vec<u8>>();
            assert_eq!((of(JobStream::Output), of(JobStream::Errors)), (b"a\x1b[1mb\x1b[10".into(), b"slow\n".into()));
        }
    }
}
