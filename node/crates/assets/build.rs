//! The compiler tells Cargo which files are embedded. Cargo must also notice when one is added.

fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed=../../web/src");
    for entry in std::fs::read_dir("../../sdk")? {
        let path = entry?.path();
        if path.is_dir() && !path.ends_with("tests") && !path.ends_with("__pycache__") {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
    Ok(())
}
