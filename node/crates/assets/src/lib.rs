//! The Python package and the web UI as parts of the program. No library depends on this crate, so an edit of one of
//! these files compiles little.

use std::borrow::Cow;
use std::collections::BTreeMap;

use rust_embed::RustEmbed;

type FilesByPath = BTreeMap<Cow<'static, str>, Cow<'static, [u8]>>;

#[derive(RustEmbed)]
#[folder = "../../sdk/"]
#[include = "foundations/*"]
#[include = "foundations_contrib/*"]
#[include = "foundations_orbit/*"]
#[include = "foundations_production/*"]
#[include = "hydra_plugins/*"]
#[include = "lab_client/*"]
#[include = "sitecustomize.py"]
#[include = "_fnode_*.py"]
#[exclude = "*.pyc"]
struct PythonPackage;

#[derive(RustEmbed)]
#[folder = "../../web/src/"]
struct WebUi;

/// The paths are those below `node/sdk`.
#[must_use]
pub fn python_package() -> FilesByPath {
    files::<PythonPackage>()
}

/// The paths are those below `node/web/src`.
#[must_use]
pub fn web_ui() -> FilesByPath {
    files::<WebUi>()
}

fn files<T: RustEmbed>() -> FilesByPath {
    T::iter().filter_map(|name| T::get(&name).map(|file| (name, file.data))).collect()
}
