//! Keeps `ssh` working in the user namespace of jobs. Files of root seem to belong to `nobody` there, and OpenSSH
//! refuses to include such files in its settings. So jobs get copies that belong to their own user.

use std::ffi::{CStr, CString, OsStr};
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

/// The settings for all users. OpenSSH does not check the owner of this file itself.
pub(crate) const SYSTEM_SETTINGS: &str = "/etc/ssh/ssh_config";
/// Maximum number of copies. It also ends a cycle of files that include each other.
const FILES_MAX: usize = 64;

/// Copies `settings` and all files that it includes into the new directory `to`, and returns the copy of `settings`.
/// `None` if it includes no file, so that the original works.
pub(crate) fn copy(settings: &Path, to: &Path) -> io::Result<Option<PathBuf>> {
    let base = settings.parent().unwrap_or(settings);
    let (mut files, mut copies) = (vec![settings.to_owned()], Vec::new());
    while let Some(file) = files.get(copies.len()).cloned() {
        let mut text = String::new();
        for line in String::from_utf8_lossy(&fs::read(&file)?).lines() {
            let Some(patterns) = included(line) else {
                text.extend([line, "\n"]);
                continue;
            };
            for found in patterns.flat_map(|pattern| glob(&base.join(pattern))) {
                text += &format!("Include \"{}\"\n", to.join(files.len().to_string()).display());
                files.push(found);
            }
        }
        if files.len() > FILES_MAX {
            return Err(io::Error::other(format!("it includes more than {FILES_MAX} files")));
        }
        copies.push((text, fs::metadata(&file)?.permissions()));
    }
    if copies.len() == 1 {
        return Ok(None);
    }
    fs::create_dir(to)?;
    for (number, (text, permissions)) in copies.into_iter().enumerate() {
        let copy = to.join(number.to_string());
        fs::write(&copy, text)?;
        // OpenSSH must still refuse a file that everybody can change.
        fs::set_permissions(&copy, permissions)?;
    }
    Ok(Some(to.join("0")))
}

/// The patterns of an `Include` line. `None` for other lines, and for patterns with variables, which only `ssh` knows.
fn included(line: &str) -> Option<impl Iterator<Item = &str>> {
    let (keyword, rest) = line.trim_start().split_once([' ', '\t', '='])?;
    let parts = rest.trim_start_matches([' ', '\t', '=']).split('"').enumerate();
    let words = parts.flat_map(|(at, part)| part.split(move |c: char| at % 2 == 0 && c.is_whitespace()));
    let patterns = words.filter(|word| !word.is_empty()).take_while(|word| !word.starts_with('#'));
    (keyword.eq_ignore_ascii_case("include") && !rest.contains(['%', '$'])).then_some(patterns)
}

/// The files that match `pattern`, sorted. OpenSSH uses the same function.
fn glob(pattern: &Path) -> Vec<PathBuf> {
    let Ok(pattern) = CString::new(pattern.as_os_str().as_bytes()) else { return Vec::new() };
    // SAFETY: zeroes are a valid `glob_t`. After a success it has `gl_pathc` strings, which are copied before it is freed.
    #[expect(unsafe_code, reason = "rustix has no glob")]
    unsafe {
        let mut found: libc::glob_t = std::mem::zeroed();
        let count = if libc::glob(pattern.as_ptr(), 0, None, &raw mut found) == 0 { found.gl_pathc } else { 0 };
        let path = |at| PathBuf::from(OsStr::from_bytes(CStr::from_ptr(*found.gl_pathv.add(at)).to_bytes()));
        let files = (0..count).map(path).filter(|path| path.is_file()).collect();
        libc::globfree(&raw mut found);
        files
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn included_files_are_copied_in_their_order() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        let (settings, to) = (dir.path().join("ssh_config"), dir.path().join("copies"));
        write("ssh_config", "# Include x\n include = *.conf # \"a b\"\nInclude %h\n");
        assert_eq!(copy(&settings, &to).unwrap(), None);
        write("2.conf", "Port 2");
        write("1.conf", "Host x\n\tInclude missing \"a b\"\n");
        write("a b", "Port 3\n");
        assert_eq!(copy(&settings, &to).unwrap(), Some(to.join("0")));
        let read = |name| fs::read_to_string(to.join(name)).unwrap().replace(to.to_str().unwrap(), "TO");
        let first = "# Include x\nInclude \"TO/1\"\nInclude \"TO/2\"\nInclude %h\n";
        assert_eq!(["0", "1", "2", "3"].map(read), [first, "Host x\nInclude \"TO/3\"\n", "Port 2\n", "Port 3\n"]);
        write("a b", "Include 1.conf");
        assert!(copy(&settings, &dir.path().join("cycle")).is_err());
    }
}
