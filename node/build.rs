//! Merges identical functions when the release binary is linked. This is safe, because Rust does not guarantee unique
//! function addresses. It is only enabled for the target whose default linker supports the option.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is = |name: &str, value: &str| std::env::var(name).is_ok_and(|found| found == value);
    if is("PROFILE", "release") && is("TARGET", "x86_64-unknown-linux-gnu") {
        println!("cargo::rustc-link-arg-bin=fnode=-Wl,--icf=all");
    }
}
