//! Finds or builds the `fnode` binary under test.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Returns the `fnode` of the same build as this test. Builds it first, unless `scripts/test` has done so.
pub fn fnode() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        let test = std::env::current_exe().expect("a test knows its path");
        let profile = test.parent().and_then(Path::parent).expect("tests are in target/PROFILE/deps");
        let binary = profile.join("fnode");
        if std::env::var_os("FNODE_TEST_IS_BUILT").is_none() {
            build(profile);
        }
        assert!(binary.exists(), "{} is missing; build it with: cargo build --bin fnode", binary.display());
        binary
    })
}

fn build(profile: &Path) {
    // `target/debug` is what cargo calls dev.
    let name = match profile.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => "dev",
        Some(name) => name,
    };
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(["build", "--quiet", "--bin", "fnode", "--profile", name]);
    command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    // Cargo has set these for the test. Build scripts that watch them would run again.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"].iter().any(|start| name.to_string_lossy().starts_with(start)) {
            command.env_remove(name);
        }
    }
    let status = command.status().expect("cargo can be started");
    assert!(status.success(), "fnode does not build; try: cargo build --bin fnode");
}
