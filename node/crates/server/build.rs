//! The files of the web page are embedded in this crate. Cargo must also notice when one is added or removed.

fn main() {
    println!("cargo::rerun-if-changed=../../web/src");
}
