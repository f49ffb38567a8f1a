//! Handler that searches the whole log of a job, so that clients need not download it.

use std::time::{Duration, Instant};

use api::error::ErrorBody;
use api::job::LogQuery;
use api::search::{LogMatch, LogMatches, LogSearchQuery};
use axum::Json;

use super::logs::{CHUNK, find_attempt};
use crate::error::{ApiResult, Path, ValidQuery};
use crate::lookup::job_id;
use crate::state::RouterState;

const MATCHES_MAX: usize = 200;
/// Maximum number of bytes of the searched text, and of the line before and after it.
const CONTEXT_MAX: usize = 256;
/// After this time, the response says where to continue.
const DURATION_MAX: Duration = Duration::from_secs(2);

pub(crate) async fn search(
    RouterState { api, closing, .. }: RouterState,
    Path(id): Path<String>,
    ValidQuery(query): ValidQuery<LogSearchQuery>,
) -> ApiResult<LogMatches> {
    if !(1..=CONTEXT_MAX).contains(&query.text.len()) {
        let message = format!("the text to find must have 1 to {CONTEXT_MAX} bytes");
        return Err(ErrorBody::bad_input(message, "set text to a word or a short phrase").into());
    }
    let job = job_id(&api.node, &id).await?;
    let wanted = LogQuery { attempt: query.attempt, ..LogQuery::default() };
    let Some(attempt) = find_attempt(&api.node, job, &wanted, closing).await? else {
        return Ok(Json(LogMatches::default()));
    };
    let mut search =
        LogScanner { text: query.text.to_ascii_lowercase(), offset: query.offset, ..LogScanner::default() };
    let (started, mut next) = (Instant::now(), query.offset);
    loop {
        let chunk = api.node.jobs().log_chunk(job, Some(attempt), next, CHUNK, Duration::ZERO).await?;
        let is_last = chunk.eof || chunk.bytes.is_empty();
        next = chunk.next_offset;
        search.push(&chunk.bytes, is_last);
        let is_full = search.matches.len() == MATCHES_MAX;
        if is_last || is_full || started.elapsed() > DURATION_MAX {
            let next_offset = (is_full || !is_last).then_some(search.offset);
            return Ok(Json(LogMatches { matches: search.matches, next_offset }));
        }
    }
}

#[derive(Default)]
struct LogScanner {
    /// In lower case.
    text: String,
    /// Bytes that may belong to the next match, and their position in the log.
    pending: Vec<u8>,
    offset: u64,
    matches: Vec<LogMatch>,
}

impl LogScanner {
    fn push(&mut self, bytes: &[u8], is_last: bool) {
        self.pending.extend_from_slice(bytes);
        let lower = self.pending.to_ascii_lowercase();
        // A match near the end waits for the rest of its line.
        let complete = lower.len().saturating_sub(if is_last { 0 } else { 2 * CONTEXT_MAX });
        let mut done = 0;
        while self.matches.len() < MATCHES_MAX {
            let found = memchr::memmem::find(&lower[done..], self.text.as_bytes()).map(|at| done + at);
            let Some(at) = found.filter(|&at| at < complete) else {
                done = done.max(complete.saturating_sub(CONTEXT_MAX));
                break;
            };
            let is_in_line = |byte: &&u8| !matches!(byte, b'\n' | b'\r');
            let start = at - lower[done..at].iter().rev().take(CONTEXT_MAX).take_while(is_in_line).count();
            done = at + self.text.len();
            done += lower[done..].iter().take(CONTEXT_MAX).take_while(is_in_line).count();
            let text = String::from_utf8_lossy(&self.pending[start..done]).into_owned();
            self.matches.push(LogMatch { offset: self.offset + start as u64, text });
        }
        self.pending.drain(..done);
        self.offset += done as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_found_once_however_the_log_is_divided() {
        let log = format!("an Error, another error\n{}last ERROR", "fine\n".repeat(400));
        for size in [1, 7, 600, 5_000] {
            let mut search = LogScanner { text: "error".to_owned(), ..LogScanner::default() };
            log.as_bytes().chunks(size).for_each(|bytes| search.push(bytes, false));
            search.push(&[], true);
            let found: Vec<_> = search.matches.iter().map(|found| (found.offset, found.text.as_str())).collect();
            assert_eq!(found, [(0, "an Error, another error"), (2_024, "last ERROR")], "{size}");
        }
    }
}
