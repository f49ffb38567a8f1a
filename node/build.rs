//! Links test builds for a fixed address. Otherwise the loader adjusts 400,000 addresses at each start, and the tests
//! start the program thousands of times. Releases stay position-independent, so that their addresses are random.

fn main() {
    let is = |name: &str, value: &str| std::env::var(name).is_ok_and(|found| found == value);
    if is("PROFILE", "debug") && is("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
    println!("cargo::rerun-if-changed=build.rs");
}
