//! What a process tells the tracer about itself, by looking for a path that does not exist. The senders are the crate
//! `preload`, `node/sdk/_fnode_trace.py` and `node/sdk/_fnode_network.py`.

use std::collections::{BTreeMap, BTreeSet};

use proto::reuse::observation::{Aspect, Observation};
use proto::reuse::trace::TraceEvent;

use crate::recorder::Recorder;

/// The names for which `importlib.metadata` and `pkg_resources` list a directory.
const OF_PACKAGES: [&str; 5] = ["*.dist-info", "*.egg", "*.egg-info", "*.egg-link", "EGG-INFO"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hint {
    /// Its text is an absolute path.
    Path(PathHint),
    /// The program has loaded the preloaded library.
    Preloaded,
    /// Python reports its variables and its times from now on.
    PythonObserves,
    /// The texts of these three are names. The last one is read by the job's own code.
    Getenv,
    Variable,
    OwnVariable,
    /// Its text is a function that goes through all variables.
    Walk,
    /// Their texts are inodes. The job's own code uses the mode or the owner of the first, and the last time.
    Attributes,
    Time,
    OwnTime,
    /// The connections of this thread belong to a request that Python judges itself, until the next hint.
    RequestBegins,
    RequestEnds,
    /// Python judges what goes through the service of the tracker.
    TrackerObserved,
    /// Its text says whom the job has asked.
    Network,
    /// Its text is a commit, a space and a URL.
    Hub,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PathHint {
    /// The next listing is that of an importer, which also looks for each module by its path.
    ImporterLists,
    /// The same for the listings of this directory so far.
    ImporterListed,
    EnsuresDirectory,
    /// The same for all directories of the path.
    EnsuresPath,
}

impl Hint {
    /// The hint and its text.
    pub(crate) fn parse(path: &[u8]) -> Option<(Self, &[u8])> {
        let rest = path.strip_prefix(preload::HINT_START)?;
        let end = rest.iter().position(|&byte| byte == b'/')?;
        let hint = match &rest[..end] {
            b"lists" => Self::Path(PathHint::ImporterLists),
            b"listed" => Self::Path(PathHint::ImporterListed),
            b"directory" => Self::Path(PathHint::EnsuresDirectory),
            b"path" => Self::Path(PathHint::EnsuresPath),
            b"preloaded" => Self::Preloaded,
            b"python" => Self::PythonObserves,
            b"getenv" => Self::Getenv,
            b"variable" => Self::Variable,
            b"own-variable" => Self::OwnVariable,
            b"walk" => Self::Walk,
            b"attributes" => Self::Attributes,
            b"time" => Self::Time,
            b"own-time" => Self::OwnTime,
            b"request" => Self::RequestBegins,
            b"response" => Self::RequestEnds,
            b"tracker" => Self::TrackerObserved,
            b"network" => Self::Network,
            b"hub" => Self::Hub,
            _ => return None,
        };
        Some((hint, &rest[end + 1..]))
    }
}

/// The listings of the job's directories. They are written at the end, because they may turn out to be an importer's.
#[derive(Default)]
pub(crate) struct Listings {
    /// For each directory, the numbers of the threads that have listed it.
    pub(crate) whole: BTreeMap<String, BTreeSet<u64>>,
    pub(crate) by_importer: BTreeSet<String>,
}

impl Listings {
    pub(crate) fn finish(&self, recorder: &mut Recorder) {
        let whole = self.whole.iter().filter(|(_, threads)| !threads.is_empty());
        let of_packages = Aspect::Names(OF_PACKAGES.map(str::to_owned).to_vec());
        let all = whole
            .map(|(path, _)| Observation::listing(path))
            .chain(self.by_importer.iter().map(|path| Observation::new(of_packages.clone(), path)));
        all.for_each(|observation| recorder.write(&TraceEvent::Inside(observation)));
    }
}
