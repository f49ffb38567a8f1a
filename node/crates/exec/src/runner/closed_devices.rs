//! Closes the device files of the cards that a job does not have, in a mount namespace of its own. The daemon decides
//! which these are (`inventory/gpu/closing.rs`).

use std::collections::BTreeMap;
use std::ffi::{CString, c_int};

use serde::{Deserialize, Serialize};

use crate::protocol::StartOrder;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedDevices {
    pub paths: Vec<String>,
    /// The variables that are true only while the files are closed, because CUDA counts the remaining cards from 0.
    pub variables: BTreeMap<String, String>,
}

impl ClosedDevices {
    /// The variable of an order that has this as JSON.
    pub const VARIABLE: &str = "FNODE_CLOSED_DEVICES";

    /// The order with the variables, and the paths to close.
    pub(super) fn applied(order: &StartOrder) -> Option<(StartOrder, Vec<CString>)> {
        let Self { paths, variables } = serde_json::from_str(order.env.get(Self::VARIABLE)?).ok()?;
        let mut order = order.clone();
        order.env.remove(Self::VARIABLE);
        order.env.extend(variables);
        Some((order, paths.into_iter().map(CString::new).collect::<Result<_, _>>().ok()?))
    }
}

/// Moves this process into a mount namespace in which nobody may open the devices, not even root. It runs between clone
/// and exec, so it may only make system calls.
pub(crate) fn close_devices(paths: &[CString]) -> Result<(), c_int> {
    // A user namespace cannot remove any of these restrictions, so all are set.
    let closed =
        libc::MS_BIND | libc::MS_REMOUNT | libc::MS_NODEV | libc::MS_NOSUID | libc::MS_NOEXEC | libc::MS_RDONLY;
    // SAFETY: these are system calls with strings that the caller keeps. They do not write to memory.
    #[expect(unsafe_code, reason = "runs between clone and exec, where only system calls are allowed")]
    unsafe {
        let (none, errno) = (std::ptr::null(), || *libc::__errno_location());
        if !paths.is_empty() && libc::unshare(libc::CLONE_NEWNS) != 0 {
            return Err(errno());
        }
        for path in paths.iter().map(|path| path.as_ptr()) {
            let is_closed = libc::mount(path, path, none, libc::MS_BIND, none.cast()) == 0
                && libc::mount(none, path, none, closed, none.cast()) == 0;
            if !is_closed && errno() != libc::ENOENT {
                return Err(errno());
            }
        }
    }
    Ok(())
}
