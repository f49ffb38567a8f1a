//! What `fnode start` settles with the machine before a daemon starts: whose data directory it is, and which
//! restrictions of the system the owner must know about.

use std::path::PathBuf;

use exec::container::EngineKind::Podman;
use exec::runner::{FIRST_DIRECTORY, can_hide_files, wants_isolation};

use super::Settings;
use cli::args::StartArgs;
use cli::data_directory::claim;
use cli::output::say;
use cli::settings::{Setting, SettingOrigin, Variables, home};
use client::error::ClientError;

impl Settings {
    /// Reads the settings for a start, and makes this machine the owner of the data directory.
    pub(crate) fn for_start(
        dir: Setting<PathBuf>,
        args: &StartArgs,
        variables: Variables<'_>,
    ) -> Result<Self, ClientError> {
        let settings = Self::read(dir, args, variables)?;
        let Setting { value: dir, origin } = &settings.home;
        let (is_default, is_new) = (*origin == SettingOrigin::Default, !dir.exists());
        if let Err(error) = claim(dir) {
            // Another machine may have taken the directory in the same moment.
            return match home(None, variables) {
                Ok(next) if is_default && next.value != *dir => Self::for_start(next, args, variables),
                _ => Err(ClientError::Start(error.to_string())),
            };
        }
        if is_default && is_new && !dir.ends_with(FIRST_DIRECTORY) {
            say(&format!(
                "fnode: ~/{FIRST_DIRECTORY} belongs to another machine, so this one is a new node in {}; \
                 if it was only renamed, see \"Shared home directories\" in docs/reference/storage.md",
                dir.display()
            ));
        }
        settings.warn_of_restrictions();
        Ok(settings)
    }

    fn warn_of_restrictions(&self) {
        if wants_isolation() && !can_hide_files() {
            say("fnode: warning: jobs can read the keys and secrets of the node, and their path changes with each \
                 attempt, because this user cannot create namespaces; fnode doctor says what to do");
        }
        let has_podman = self.config.containers.engines.contains(&Podman) && Podman.program().is_some();
        if has_podman && !rustix::process::geteuid().is_root() && rustix::thread::no_new_privs() == Ok(true) {
            say("fnode: warning: rootless Podman cannot work, because this node runs with NoNewPrivileges; \
                 see \"Rootless Podman\" in docs/operate/system-service.md");
        }
    }
}
