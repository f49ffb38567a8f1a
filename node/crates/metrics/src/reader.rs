//! Reads one track file while it grows, and finally seals its data. After a restart, it reads the file again from the
//! beginning.

use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use proto::model::statistic::MetricNotes;
use proto::model::track::ErrorNote;
use proto::model::track::{ArtifactNote, MetricSummary, SYSTEM_PREFIX, Scalar, Summary};
use proto::private::mask::Masks;
use rustix::fs::OFlags;

use super::curves::{Curves, Visibility};
use super::history::Replacements;
use super::line::{LINE_MAX, PROGRESS_METRIC, TrackLine, parse};
use super::means::Reduction;
use super::series::{Names, Page, Point, PointRange, PointSelection, Series, SeriesError};
use super::uploads::Uploads;

/// Number of bytes per read.
const BLOCK: usize = 256 << 10;
/// Maximum number of bytes per call of [`TrackReader::read`], because other files wait for the same threads.
const TURN_MAX: usize = 8 << 20;
/// Maximum number of bytes that are read of a file. A job that writes more does not use tracking as intended.
pub(super) const FILE_MAX: u64 = 8 << 30;
/// Maximum number of passes that the last line of a file and the last choice of names cause.
const PASSES_MAX: usize = 4;

/// A tag that the job has set or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagChange {
    pub key: String,
    /// `None` if the tag was removed.
    pub value: Option<String>,
}

/// Returns the exit code of a script that is not a child process of the runner. The script writes it near the end of
/// the track file. Returns `None` if it is missing.
///
/// # Errors
/// Any I/O error.
pub fn last_exit(track: &Path) -> io::Result<Option<i32>> {
    let mut file = job_files::open(track, OFlags::RDONLY, 0)?;
    let len = file.metadata()?.len();
    file.seek(SeekFrom::Start(len.saturating_sub(2 * LINE_MAX as u64)))?;
    let mut bytes = Vec::new();
    file.take(2 * LINE_MAX as u64).read_to_end(&mut bytes)?;
    Ok(bytes.rsplit(|&byte| byte == b'\n').find_map(|line| match parse(line) {
        Some(TrackLine::Exit(code)) => Some(code),
        _ => None,
    }))
}

/// Reads a track file.
#[derive(Debug)]
pub struct TrackReader {
    track: PathBuf,
    series_path: PathBuf,
    /// A file with the texts that an exception must not show. It need not exist.
    masks: Option<PathBuf>,
    series: Option<Series>,
    offset: u64,
    /// The start of a line whose end has not arrived yet.
    rest: Vec<u8>,
    /// Whether this line is too long, so that everything up to its end is skipped.
    is_skipping: bool,
    summary: Summary,
    notes: MetricNotes,
    tags: Vec<TagChange>,
    uploads: Uploads,
    artifacts_changed: bool,
    has_news: bool,
    replacements: Replacements,
    curves: Curves,
}

/// The final content of a track file.
#[derive(Debug)]
pub struct Sealed {
    /// The summary for the log.
    pub summary: Summary,
    pub notes: MetricNotes,
    /// The tags that changed since they were last taken.
    pub tags: Vec<TagChange>,
    /// The path of the sealed file with the data points. `None` if there are none.
    pub series: Option<PathBuf>,
    pub uploads: Uploads,
}

fn masked(error: ErrorNote, masks: Option<&Path>) -> io::Result<ErrorNote> {
    let text = match masks.map(std::fs::read_to_string) {
        Some(Err(missing)) if missing.kind() == io::ErrorKind::NotFound => return Ok(error),
        Some(text) => text?,
        None => return Ok(error),
    };
    let masks = Masks::parse(&text);
    let traceback = error.traceback.iter().map(|line| masks.applied_to(line)).collect();
    Ok(ErrorNote { message: masks.applied_to(&error.message), traceback, ..error })
}

impl TrackReader {
    /// Creates a reader for the file `track`, which does not need to exist yet. The data points are written to the file
    /// `series`.
    #[must_use]
    pub fn new(track: &Path, series: &Path) -> Self {
        Self {
            track: track.to_owned(),
            series_path: series.to_owned(),
            masks: None,
            series: None,
            offset: 0,
            rest: Vec::new(),
            is_skipping: false,
            summary: Summary::default(),
            notes: MetricNotes::default(),
            tags: Vec::new(),
            uploads: Uploads::default(),
            artifacts_changed: false,
            has_news: false,
            replacements: Replacements::default(),
            curves: Curves::default(),
        }
    }

    /// Masks the lines of the file `masks` in the exception of the job, as they are masked in its log.
    #[must_use]
    pub fn masking(self, masks: PathBuf) -> Self {
        Self { masks: Some(masks), ..self }
    }

    /// Reads the new part of the file, up to a limit. Returns whether there was any.
    ///
    /// # Errors
    /// Any I/O error. A later call continues.
    pub fn read(&mut self) -> io::Result<bool> {
        let mut file = match job_files::open(&self.track, OFlags::RDONLY, 0) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(error),
        };
        let len = file.metadata()?.len().min(FILE_MAX);
        if len <= self.offset + TURN_MAX as u64 && self.must_read_again() {
            let (mut replacements, mut curves) =
                (std::mem::take(&mut self.replacements), std::mem::take(&mut self.curves));
            if curves.must_read_again {
                // They were found under other names.
                replacements = Replacements::default();
            }
            (replacements.attempt, replacements.must_read_again) = (0, false);
            curves.rewind();
            *self = Self { replacements, curves, tags: self.take_tags(), ..Self::new(&self.track, &self.series_path) };
        }
        if len <= self.offset {
            return Ok(false);
        }
        file.seek(SeekFrom::Start(self.offset))?;
        let mut left = usize::try_from(len - self.offset).unwrap_or(usize::MAX).min(TURN_MAX);
        let mut block = vec![0; BLOCK.min(left)];
        while left > 0 {
            let want = block.len().min(left);
            let count = file.read(&mut block[..want])?;
            if count == 0 {
                break;
            }
            self.offset += count as u64;
            left -= count;
            self.feed(&block[..count])?;
        }
        if self.must_read_again() && self.offset >= len { self.read() } else { Ok(true) }
    }

    /// The step at which the last attempt has begun again, although it had a checkpoint with later ones.
    #[must_use]
    pub fn restart(&self) -> Option<i64> {
        self.replacements.restart()
    }

    fn must_read_again(&self) -> bool {
        self.replacements.must_read_again || self.curves.must_read_again
    }

    /// The number of points of a metric that only the files of loggers report. 0 for other metrics, and while it is
    /// not known which points count.
    #[must_use]
    pub fn imported_points(&self, name: &str) -> u64 {
        let is_imported = self.curves.is_from_files(name) && !self.must_read_again();
        self.summary.metrics.get(name).filter(|_| is_imported).map_or(0, |metric| metric.count)
    }

    /// Continues after data that was sealed earlier. Call this before the first line is read.
    ///
    /// # Errors
    /// [`SeriesError`].
    pub fn resume(&mut self, summary: Summary, series: Option<&Series>, uploads: Uploads) -> Result<(), SeriesError> {
        // A summary may lack metrics that did not fit, so they are computed again from the points.
        if let Some(series) = series {
            series.replay(|key, value, point| {
                self.on_metric(key.to_owned(), value, Some(point.step), point.at_unix_ms)
            })?;
        }
        self.notes.choose_as(&summary);
        let mut metrics = std::mem::take(&mut self.summary.metrics);
        metrics.extend(summary.metrics);
        self.summary = Summary { metrics, more_metrics: 0, ..summary };
        self.uploads = uploads;
        Ok(())
    }

    /// Seals the data points so far. The returned file is valid until the next line is read.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn seal_points(&mut self) -> io::Result<Option<&Path>> {
        self.series.as_mut().map(|series| series.seal().map(|()| self.series_path.as_path())).transpose()
    }

    /// The artifacts that are not in the directory of the job.
    #[must_use]
    pub fn uploads(&self) -> &Uploads {
        &self.uploads
    }

    /// Reads lines from memory.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn feed(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while let Some(end) = bytes.iter().position(|&byte| byte == b'\n') {
            let (line, after) = bytes.split_at(end);
            bytes = &after[1..];
            if std::mem::take(&mut self.is_skipping) {
                self.rest.clear();
            } else if self.rest.is_empty() {
                self.on_line(line)?;
            } else {
                let mut whole = std::mem::take(&mut self.rest);
                whole.extend_from_slice(line);
                self.on_line(&whole)?;
            }
        }
        if self.rest.len() + bytes.len() > LINE_MAX {
            self.is_skipping = true;
            self.rest.clear();
            self.summary.left_out = self.summary.left_out.saturating_add(1);
        } else if !self.is_skipping {
            self.rest.extend_from_slice(bytes);
        }
        Ok(())
    }

    fn on_line(&mut self, line: &[u8]) -> io::Result<()> {
        // The writer adds an empty line after a full disk has truncated a line.
        if line.is_empty() {
            return Ok(());
        }
        let mut parsed = parse(line);
        // The node's own measurements do not count as news. They are visible as data points, and the final summary
        // contains them.
        self.has_news |= !matches!(&parsed, Some(TrackLine::Reading { key, .. }) if key != PROGRESS_METRIC);
        let summary = &mut self.summary;
        let visibility = parsed.as_mut().map_or(Visibility::Shown, |line| self.curves.route(line));
        if visibility != Visibility::Shown {
            summary.left_out = summary.left_out.saturating_add((visibility == Visibility::LeftOut).into());
            return Ok(());
        }
        let point = match &parsed {
            Some(TrackLine::Metric { key, step: Some(step), .. } | TrackLine::Received(key, Point { step, .. })) => {
                Some((key, *step, summary.metrics.get(key).map(|known| known.step)))
            }
            _ => None,
        };
        if point.is_some_and(|(key, step, last)| self.replacements.is_replaced(key, step, last)) {
            return Ok(());
        }
        match parsed {
            Some(TrackLine::Resumed) => self.replacements.attempt = self.replacements.attempt.saturating_add(1),
            // Only the node may write these metrics. Otherwise a job could forge its measurements.
            Some(TrackLine::Metric { key, .. }) if key.starts_with(SYSTEM_PREFIX) => {
                summary.reserved = summary.reserved.saturating_add(1);
            }
            Some(TrackLine::Reading { key, value, at_unix_ms }) => {
                return self.on_metric(key, Scalar::Number(value.into()), None, at_unix_ms);
            }
            Some(TrackLine::Metric { key, value, step, at_unix_ms, .. }) => {
                return self.on_metric(key, value, step, at_unix_ms);
            }
            Some(TrackLine::Received(key, point)) => return self.on_received(&key, point),
            Some(TrackLine::Upload(path, blob)) => match self.uploads.set(path, blob) {
                Ok(()) => self.artifacts_changed = true,
                Err(_) => summary.left_out = summary.left_out.saturating_add(1),
            },
            Some(TrackLine::Param(key, value)) => drop(summary.params.insert(key, value)),
            Some(TrackLine::Hyperparameter(key, value)) => {
                if !summary.input_params.contains(&format!("\"{key}\":")) {
                    summary.params.entry(key).or_insert(value);
                }
            }
            Some(TrackLine::Choice(key, statistic)) => {
                summary.left_out = summary.left_out.saturating_add((!self.notes.choose(key, statistic)).into());
            }
            Some(TrackLine::InputParams(value)) => summary.input_params = value,
            Some(TrackLine::Tag(key, value)) => self.tags.push(TagChange { key, value: Some(value) }),
            Some(TrackLine::Untag(key)) => self.tags.push(TagChange { key, value: None }),
            Some(TrackLine::Artifact(key, file, mime)) => self.on_artifact(key, file, mime, false),
            Some(TrackLine::Directory(key, directory)) => self.on_artifact(key, directory, String::new(), true),
            Some(TrackLine::Record(record)) => summary.record = record,
            Some(TrackLine::Error(error)) => summary.error = Some(masked(error, self.masks.as_deref())?),
            // The exit code is read separately with `last_exit`.
            Some(TrackLine::Exit(_) | TrackLine::Source(..) | TrackLine::Imported) => {}
            None => summary.left_out = summary.left_out.saturating_add(1),
        }
        Ok(())
    }

    fn on_metric(&mut self, key: String, value: Scalar, step: Option<i64>, at_unix_ms: u64) -> io::Result<()> {
        let known = self.summary.metrics.get_mut(&key);
        let step = step.unwrap_or_else(|| known.as_ref().map_or(0, |known| known.step.saturating_add(1)));
        if self.series.is_none() {
            self.series = Some(Series::create(&self.series_path)?);
        }
        if let Some(series) = &mut self.series
            && !series.push(&key, step, at_unix_ms, &value)?
        {
            self.summary.left_out = self.summary.left_out.saturating_add(1);
            return Ok(());
        }
        match known {
            Some(known) => self.notes.push(key, known, value, step, at_unix_ms),
            None => drop(self.summary.metrics.insert(key, MetricSummary::of(value, step, at_unix_ms))),
        }
        Ok(())
    }

    fn on_received(&mut self, key: &str, Point { step, at_unix_ms, value }: Point) -> io::Result<()> {
        let new = (step, at_unix_ms, Scalar::Number(value.into()));
        let latest = self.summary.metrics.get(key).map(|known| (known.step, known.at_unix_ms, known.last.clone()));
        // Clients send the latest point again when they attach it to a model.
        if latest.as_ref() == Some(&new) {
            return Ok(());
        }
        self.on_metric(key.to_owned(), new.2.clone(), Some(step), at_unix_ms)?;
        if let Some((latest, known)) = latest.filter(|latest| *latest > new).zip(self.summary.metrics.get_mut(key)) {
            (known.step, known.at_unix_ms, known.last) = latest;
        }
        Ok(())
    }

    fn on_artifact(&mut self, key: String, file: String, mime: String, is_directory: bool) {
        // Artifacts must be inside the job's own directory of artifacts.
        let is_inside = !file.is_empty() && !file.starts_with('/') && !file.split('/').any(|part| part == "..");
        if is_inside {
            self.artifacts_changed = true;
            self.summary.artifacts.insert(key.clone(), ArtifactNote { key, file, mime, is_directory });
        } else {
            self.summary.left_out = self.summary.left_out.saturating_add(1);
        }
    }

    /// The summary of everything that was read so far.
    #[must_use]
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// The summary as it goes into the log.
    #[must_use]
    pub fn bounded_summary(&self) -> Summary {
        self.notes.added_to(self.summary.bounded())
    }

    #[must_use]
    pub fn notes(&self) -> &MetricNotes {
        &self.notes
    }

    /// Returns the tags that changed since the last call, in order.
    pub fn take_tags(&mut self) -> Vec<TagChange> {
        std::mem::take(&mut self.tags)
    }

    /// Whether the job has written anything since the last call.
    pub fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    /// Whether the list of artifacts changed since the last call.
    pub fn take_artifacts_changed(&mut self) -> bool {
        std::mem::take(&mut self.artifacts_changed)
    }

    /// Returns data points of one series. See [`Series::cut`].
    ///
    /// # Errors
    /// [`SeriesError`].
    pub fn page(&self, name: &str, cut: PointSelection) -> Result<Option<Page>, SeriesError> {
        self.series.as_ref().map_or(Ok(None), |series| series.cut(name, cut))
    }

    /// Returns the data points of one series within a range. See [`Series::range`].
    ///
    /// # Errors
    /// [`SeriesError`].
    pub fn range(&self, name: &str, range: PointRange, reduction: Reduction) -> Result<Option<Page>, SeriesError> {
        self.series.as_ref().map_or(Ok(None), |series| series.range(name, range, reduction))
    }

    /// Returns names of series after `after`. See [`Series::names_after`].
    #[must_use]
    pub fn names_after(&self, after: &str) -> Names {
        self.series.as_ref().map(|series| series.names_after(after)).unwrap_or_default()
    }

    /// Reads the rest of the file and seals the data points. The track file is not needed afterwards.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn seal(mut self) -> io::Result<Sealed> {
        for _ in 0..PASSES_MAX {
            while self.read()? {}
            // The last line has no end if the writer was killed, or if another program wrote it.
            let rest = std::mem::take(&mut self.rest);
            self.on_line(&rest)?;
            self.curves.finish();
            if !self.must_read_again() {
                break;
            }
        }
        let series = match &mut self.series {
            Some(series) => {
                series.seal()?;
                Some(self.series_path)
            }
            None => None,
        };
        Ok(Sealed { summary: self.summary, notes: self.notes, tags: self.tags, series, uploads: self.uploads })
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_file_is_read_as_it_grows_and_sealed() {
        let dir = tempfile::tempdir().unwrap();
        let (track, points) = (dir.path().join("track"), dir.path().join("series"));
        let mut reader = TrackReader::new(&track, &points);
        assert!(!reader.read().unwrap(), "no file yet");
        let mut file = File::create(&track).unwrap();
        file.write_all(b"[\"p\",\"lr\",0.1]\n[\"m\",\"loss\",2,null,1]\n[\"m\",\"lo").unwrap();
        assert!(reader.read().unwrap());
        assert_eq!(reader.summary().metrics["loss"].count, 1);
        file.write_all(b"ss\",1,null,2]\n[\"t\",\"best\",\"yes\"]\nnot a word\n[\"a\",\"w\",\"../w\",null]\n").unwrap();
        file.write_all(b"[\"a\",\"v\",\"v.bin\",null]\n[\"x\",3]").unwrap();
        assert!(reader.read().unwrap());
        assert_eq!(reader.take_tags(), [TagChange { key: "best".to_owned(), value: Some("yes".to_owned()) }]);
        assert_eq!(
            reader.page("loss", PointSelection { after: 0, points: 10, every: false }).unwrap().unwrap().points.len(),
            2
        );
        let sealed = reader.seal().unwrap();
        assert_eq!((sealed.summary.left_out, sealed.summary.artifacts.len()), (2, 1));
        assert_eq!(last_exit(&track).unwrap(), Some(3));
        assert_eq!((sealed.summary.metrics["loss"].step, sealed.summary.params["lr"].as_str()), (1, "0.1"));
        let series = Series::open(File::open(sealed.series.unwrap()).unwrap()).unwrap();
        assert_eq!(series.page("loss", 0, 10).unwrap().unwrap().points[1].value, 1.0);
    }

    #[test]
    fn single_points_need_no_file_and_come_back_from_the_summary() {
        let dir = tempfile::tempdir().unwrap();
        let track = dir.path().join("track");
        let single = "[\"t\",\"best\",\"yes\"]\n[\"m\",\"note\",\"text\",null,1]\n[\"m\",\"loss\",2,7,1]";
        std::fs::write(&track, single).unwrap();
        let sealed = TrackReader::new(&track, &dir.path().join("series")).seal().unwrap();
        let summary = sealed.summary;
        assert!(Series::is_complete_in(&summary));
        let from_file = Series::open(File::open(sealed.series.unwrap()).unwrap()).unwrap();
        for name in ["loss", "note"] {
            // As text, because the number of a text value is NaN.
            let page = |series: &Series| format!("{:?}", series.page(name, 0, 10).unwrap().unwrap());
            assert_eq!(page(&Series::of_summary(&summary).unwrap()), page(&from_file));
        }
    }

    #[test]
    fn a_job_cannot_use_the_metric_names_of_the_node() {
        let dir = tempfile::tempdir().unwrap();
        let track = dir.path().join("track");
        let lines = "[\"m\",\"system/cpu\",99,null,1]\n[\"m\",\"system/x\",1,null,1]\n[\"u\",\"cpu\",0.5,1]\n";
        std::fs::write(&track, lines).unwrap();
        let sealed = TrackReader::new(&track, &dir.path().join("series")).seal().unwrap();
        let summary = sealed.summary;
        assert_eq!((summary.reserved, summary.left_out, summary.metrics.len()), (2, 0, 1));
        assert_eq!(summary.metrics["system/cpu"].last, Scalar::Number(0.5.into()));
    }

    #[test]
    fn an_endless_line_needs_no_memory_and_does_not_affect_other_lines() {
        let dir = tempfile::tempdir().unwrap();
        let track = dir.path().join("track");
        let mut bytes = vec![b'x'; 3 * BLOCK];
        bytes.extend(b"\n[\"p\",\"lr\",1]\n");
        std::fs::write(&track, bytes).unwrap();
        let sealed = TrackReader::new(&track, &dir.path().join("series")).seal().unwrap();
        assert_eq!((sealed.summary.params.len(), sealed.series), (1, None));
        assert!(sealed.summary.left_out >= 1);
    }
}
