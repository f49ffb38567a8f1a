//! Keyboards, mice and touchpads in `/dev/input`. Only root and the group `input` may read them. Nothing but the type of
//! an event is looked at, so the node never learns which key was pressed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

const EVENT_BYTES: usize = size_of::<libc::input_event>();
const TYPE_AT: usize = std::mem::offset_of!(libc::input_event, type_);
/// `EV_KEY` and `EV_REL`. Absolute axes do not count, because sensors and joysticks report them all the time. A touch
/// is also a key.
const HUMAN_TYPES: [u16; 2] = [1, 2];
/// The kernel keeps fewer events for one reader.
const EVENTS_MAX: usize = 2_048;

#[derive(Default)]
pub(super) struct InputDevices {
    open: BTreeMap<PathBuf, File>,
    listed: usize,
    buffer: Vec<u8>,
}

impl InputDevices {
    pub(super) fn open(root: &Path) -> Self {
        let mut devices = Self { buffer: vec![0; EVENT_BYTES * EVENTS_MAX], ..Self::default() };
        devices.search(root);
        devices
    }

    pub(super) fn search(&mut self, root: &Path) {
        let paths = super::numbered(&root.join("dev/input"), "event");
        self.listed = paths.len();
        for path in paths {
            if !self.open.contains_key(&path)
                && let Ok(file) = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(&path)
            {
                self.open.insert(path, file);
            }
        }
    }

    pub(super) fn readable(&self) -> usize {
        self.open.len()
    }

    pub(super) fn is_hidden(&self) -> bool {
        self.listed > 0 && self.open.is_empty()
    }

    /// Whether a person has used a device since the last call. Closes devices that were unplugged.
    pub(super) fn was_used(&mut self) -> bool {
        let is_human = |event: &[u8]| HUMAN_TYPES.contains(&u16::from_ne_bytes([event[TYPE_AT], event[TYPE_AT + 1]]));
        let mut was_used = false;
        self.open.retain(|_, file| match file.read(&mut self.buffer) {
            Ok(len) => {
                was_used |= self.buffer[..len].chunks_exact(EVENT_BYTES).any(is_human);
                true
            }
            Err(error) => matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
        });
        if was_used {
            self.buffer.fill(0);
        }
        was_used
    }
}
