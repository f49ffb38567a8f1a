//! What differs in an environment of conda: it has its own Python, sets variables when it is activated, and its
//! programs contain its path.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::Path;

use memchr::memmem;

/// The variables after the activation, as `env -0` prints them. Each node writes its own.
pub(super) const VARIABLES_FILE: &str = "conda-meta/fnode-variables";
/// Runs the activation scripts of the packages, and writes the variables to the file `$0`.
pub(super) const ACTIVATE: &str = r#"for script in "$CONDA_PREFIX"/etc/conda/activate.d/*.sh; do
[ ! -f "$script" ] || . "$script"; done; mkdir -p "${0%/*}"; env -0 -u PATH -u PWD -u OLDPWD -u SHLVL -u _ > "$0""#;

pub(super) fn is_conda(root: &Path) -> bool {
    root.join("conda-meta").is_dir()
}

/// The variables of the activation scripts, and those of the key `variables` in the environment file.
pub(super) fn variables(root: &Path) -> BTreeMap<String, OsString> {
    let directory = job_files::JobDirectory::open(root);
    let read = |path: &str| {
        let file = directory.as_ref().ok().and_then(|directory| directory.read(Path::new(path)).ok());
        file.and_then(|file| io::read_to_string(file).ok()).unwrap_or_default()
    };
    let (activated, state) = (read(VARIABLES_FILE), read("conda-meta/state"));
    let state: serde_json::Value = serde_json::from_str(&state).unwrap_or_default();
    let stated = state["env_vars"].as_object().into_iter().flatten();
    let stated = stated.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)));
    let all = activated.split('\0').filter_map(|entry| entry.split_once('=')).chain(stated);
    all.map(|(name, value)| (name.to_owned(), value.into())).collect()
}

/// The names and versions of the packages that conda has installed.
pub(super) fn packages(root: &Path) -> impl Iterator<Item = (String, String)> {
    records(root).map(|[name, version, _]| (name, version))
}

/// The same with their builds.
pub(super) fn records(root: &Path) -> impl Iterator<Item = [String; 3]> {
    fs::read_dir(root.join("conda-meta")).into_iter().flatten().flatten().filter_map(|entry| {
        let file = entry.file_name().into_string().ok()?;
        let (rest, build) = file.strip_suffix(".json")?.rsplit_once('-')?;
        let (name, version) = rest.rsplit_once('-')?;
        Some([name, version, build].map(str::to_owned))
    })
}

/// Replaces a path in a compiled program without moving anything else. conda leaves zeros behind each such text, so
/// there is room for a longer one.
pub(super) fn replace_in_program(bytes: &mut [u8], from: &str, to: &str) -> io::Result<()> {
    let mut at = 0;
    while let Some(start) = memmem::find(&bytes[at..], from.as_bytes()).map(|found| at + found) {
        let end = memchr::memchr(0, &bytes[start..]).map_or(bytes.len(), |length| start + length);
        let no_room = || io::Error::other("a program has no room for the longer path of this node's data directory");
        let text = std::str::from_utf8(&bytes[start..end]).map_err(io::Error::other)?.replace(from, to);
        at = end.max(start + text.len());
        if at > end && !bytes.get(end..=at).is_some_and(|room| room.iter().all(|byte| *byte == 0)) {
            return Err(no_room());
        }
        bytes[start..at].fill(0);
        bytes[start..start + text.len()].copy_from_slice(text.as_bytes());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_in_a_program_is_replaced_in_its_own_room() {
        let replaced = |to: &str| {
            let mut bytes = *b"\x7f/old/a:/old/b\0\0\0end";
            replace_in_program(&mut bytes, "/old", to).map(|()| bytes).ok()
        };
        assert_eq!(replaced("/n"), Some(*b"\x7f/n/a:/n/b\0\0\0\0\0\0\0end"));
        assert_eq!(replaced("/long"), Some(*b"\x7f/long/a:/long/b\0end"));
        assert_eq!(replaced("/longer"), None);
    }
}
