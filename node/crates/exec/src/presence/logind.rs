//! The idle hint of logind for the seat with the screen and keyboard. GNOME and some other desktops set it. Every user
//! may read it.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::inventory::command::run;

const LIMIT: Duration = Duration::from_secs(2);

pub(super) fn has_seat(root: &Path) -> bool {
    root.join("run/systemd/seats/seat0").exists()
}

/// `None` if logind does not answer, or if the hint says nothing.
pub(super) fn is_active() -> Option<bool> {
    let mut command = Command::new("loginctl");
    command.args(["show-seat", "seat0", "--property=IdleHint", "--property=IdleSinceHint"]);
    parse(&run(&mut command, LIMIT).ok()?.success()?)
}

/// A desktop that never sets the hint looks busy for ever. Its hint has no time.
fn parse(text: &str) -> Option<bool> {
    let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    match (value("IdleHint")?, value("IdleSinceHint")?) {
        ("yes", _) => Some(false),
        (_, "0") => None,
        _ => Some(true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_that_was_never_set_is_ignored() {
        assert_eq!(parse("IdleHint=no\nIdleSinceHint=1798248322000000\n"), Some(true));
        assert_eq!(parse("IdleHint=yes\nIdleSinceHint=0\n"), Some(false));
        assert_eq!([parse("IdleHint=no\nIdleSinceHint=0\n"), parse("")], [None, None]);
    }
}
