//! Says for a single path whether a bundle would lack it, without listing the directory.

use std::path::Path;

use proto::directory::FETCHED_MARK;

use crate::directories::ignore_files::{excludes, read};
use crate::directories::walk::{LEFT_OUT, VENV_MARK};
use crate::error::PackError;

/// Whether `.fnodeignore` excludes `path` below `root`, or a folder on its way is left out by default. It need not exist.
///
/// # Errors
/// A `.fnodeignore` on the way cannot be read.
pub fn is_left_out(root: &Path, path: &Path) -> Result<bool, PackError> {
    let (mut above, mut place) = (Vec::new(), root.to_owned());
    for name in path {
        above.push(read(&place)?);
        place.push(name);
        let is_dir = place.is_dir();
        let is_made_by_tool = LEFT_OUT.iter().any(|&default| name == default)
            || [VENV_MARK, FETCHED_MARK].iter().any(|mark| place.join(mark).is_file());
        if excludes(above.iter(), &place, is_dir)
            || (is_made_by_tool && !above[0].matched(&place, is_dir).is_whitelist())
        {
            return Ok(true);
        }
    }
    Ok(false)
}
