//! Lists a directory that a user submits or adds, and decides what becomes of its symbolic links.
//!
//! | the link leads | in a bundle | in a dataset or a model |
//! | --- | --- | --- |
//! | into the directory | a relative link | a relative link |
//! | out of it, to a file, by a relative path | the file | the file |
//! | out of it in another way | an absolute link | the file or the directory |

use std::fs;
use std::path::{Component, Path, PathBuf};

use proto::model::blob::{os_path, path_text, relative_target, stays_inside};

use crate::directories::walk::{Rules, WalkedEntry, WalkedKind, kind_of, walk};
use crate::error::PackError;

/// What happens to links that leave the directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OutsideLinks {
    /// They stay links, because data of any size may be behind them.
    Kept,
    /// Their targets are stored, because a version must never change.
    Followed,
}

/// The entries of the directory `root`, sorted by path. `root` must be canonical.
pub(super) fn list(root: &Path, outside: OutsideLinks, rules: Rules) -> Result<Vec<WalkedEntry>, PackError> {
    let mut found = list_within(root, outside, rules, &[])?;
    found.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(found)
}

/// `above` are the links through which `root` was reached.
fn list_within(
    root: &Path,
    outside: OutsideLinks,
    rules: Rules,
    above: &[&Path],
) -> Result<Vec<WalkedEntry>, PackError> {
    let mut found = Vec::new();
    for entry in walk(root, rules, Err)? {
        let target = match &entry.kind {
            WalkedKind::Link(target) if !stays_inside(&entry.path, target) => target.clone(),
            _ => {
                found.push(entry);
                continue;
            }
        };
        let (link, path) = (entry.file(root), entry.path);
        let to = destination(&link, &os_path(&target));
        let (inside, meta) = (to.strip_prefix(root).ok().map(path_text), fs::metadata(&link));
        let leads_to_file = meta.as_ref().is_ok_and(fs::Metadata::is_file);
        let kept = target_in_bundle(&path, &target, &path_text(&to), inside.as_deref(), leads_to_file);
        if let Some(target) = kept.filter(|_| inside.is_some() || outside == OutsideLinks::Kept) {
            found.push(WalkedEntry::new(path, WalkedKind::Link(target)));
            continue;
        }
        let broken = |problem| PackError::Link { path: link.clone(), target: target.clone(), problem };
        let (Ok(meta), Ok(real)) = (meta, fs::canonicalize(&link)) else { return Err(broken("cannot be read")) };
        let above = [above, &[link.as_path()]].concat();
        if !meta.is_dir() {
            found.push(WalkedEntry { path, kind: kind_of(&link, &meta, || fs::read_link(&real))?, source: Some(real) });
        } else if above.iter().any(|link| link.starts_with(&real)) {
            return Err(broken("contains the link itself"));
        } else {
            let below = list_within(&real, outside, rules, &above)?;
            found.extend(below.is_empty().then(|| WalkedEntry::new(path.clone(), WalkedKind::EmptyDirectory)));
            found.extend(below.into_iter().map(|entry| WalkedEntry {
                path: format!("{path}/{}", entry.path),
                source: Some(entry.file(&real)),
                kind: entry.kind,
            }));
        }
    }
    Ok(found)
}

/// The target that the link at `path` gets in a bundle. `None` if the bundle has the file itself. `destination` is the
/// absolute path that `target` names, and `inside` the same below the root if it is there.
pub(super) fn target_in_bundle(
    path: &str,
    target: &str,
    destination: &str,
    inside: Option<&str>,
    leads_to_file: bool,
) -> Option<String> {
    match inside {
        _ if stays_inside(path, target) => Some(target.to_owned()),
        Some(inside) => Some(relative_target(path, inside)),
        None if target.starts_with('/') => Some(target.to_owned()),
        None => (!leads_to_file).then(|| destination.to_owned()),
    }
}

/// The absolute path that `link` names. Only its last part may be a link, and it need not exist.
fn destination(link: &Path, target: &Path) -> PathBuf {
    let mut to = link.parent().unwrap_or(link).to_owned();
    for part in target.components() {
        to = fs::canonicalize(&to).unwrap_or(to);
        match part {
            Component::ParentDir => drop(to.pop()),
            Component::CurDir => {}
            part => to.push(part),
        }
    }
    to
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_work_on_other_machines_however_they_are_written() {
        let base = tempfile::tempdir().unwrap();
        let base = base.path().canonicalize().unwrap();
        let (root, shown) = (base.join("project"), base.to_str().unwrap());
        for file in ["project/src/a", "blobs/hash", "data/rows"] {
            fs::create_dir_all(base.join(file).parent().unwrap()).unwrap();
            fs::write(base.join(file), "x").unwrap();
        }
        symlink(&root, base.join("alias")).unwrap();
        let inside = [format!("{shown}/project/src/a"), format!("{shown}/alias/src/a"), "../project/src/a".to_owned()];
        let outside = ["../blobs/hash".to_owned(), format!("{shown}/data"), "../data".to_owned()];
        for (name, target) in inside.iter().chain(&["src/../src/a".to_owned()]).chain(&outside).enumerate() {
            symlink(target, root.join(name.to_string())).unwrap();
        }
        let listed = |outside| {
            let text = |entry: WalkedEntry| match &entry.kind {
                WalkedKind::Link(target) => format!("{} -> {target}", entry.path),
                _ => format!("{} = {}", entry.path, entry.file(&root).display()),
            };
            list(&root, outside, Rules::Bundle)
                .map(|all| all.into_iter().map(|entry| text(entry).replace(shown, "")).collect::<Vec<_>>())
        };
        let (kept, followed) = (listed(OutsideLinks::Kept).unwrap(), listed(OutsideLinks::Followed).unwrap());
        assert_eq!(kept[..5], ["0 -> src/a", "1 -> src/a", "2 -> src/a", "3 -> src/a", "4 = /blobs/hash"]);
        assert_eq!(kept[..5], followed[..5]);
        assert_eq!(kept[5..7], ["5 -> /data", "6 -> /data"]);
        assert_eq!(followed[5..7], ["5/rows = /data/rows", "6/rows = /data/rows"]);
        for (target, problem) in [("/no/such/data", "cannot be read"), ("..", "contains the link itself")] {
            symlink(target, base.join("data/odd")).unwrap();
            assert!(listed(OutsideLinks::Followed).unwrap_err().to_string().contains(problem));
            fs::remove_file(base.join("data/odd")).unwrap();
        }
    }
}
