//! Compiles this crate a second time, as the shared library that jobs preload. Cargo cannot do that, because a library
//! without std must abort at a panic, and that is a setting of the whole build.

use std::env;
use std::io;
use std::path::PathBuf;
use std::process::Command;

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=src");
    println!("cargo::rustc-check-cfg=cfg(preloaded)");
    let variable = |name: &str| env::var_os(name).ok_or_else(|| io::Error::other(format!("{name} is not set")));
    let mut rustc = Command::new(variable("RUSTC")?);
    rustc.args(["src/lib.rs", "--edition=2024", "--crate-name=preload", "--crate-type=cdylib", "--cfg=preloaded"]);
    rustc.args(["-Copt-level=2", "-Cpanic=abort", "-Clto=fat", "-Cstrip=symbols"]);
    // It names no C library, and so works with the one that the job's program has loaded.
    rustc.arg("-Clink-arg=-nostdlib");
    rustc.arg("--target").arg(variable("TARGET")?);
    if let Some(linker) = env::var_os("RUSTC_LINKER") {
        rustc.arg(format!("-Clinker={}", linker.display()));
    }
    rustc.arg("-o").arg(PathBuf::from(variable("OUT_DIR")?).join("preload.so"));
    if rustc.status()?.success() { Ok(()) } else { Err(io::Error::other("the preloaded library does not compile")) }
}
