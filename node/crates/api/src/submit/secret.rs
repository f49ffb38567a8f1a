//! Rules for secrets that both the node and the command line apply.

/// Maximum length of a secret in bytes. It must fit into an environment variable.
pub const SECRET_MAX: usize = 64 << 10;

/// Whether the name of a variable suggests that its value is secret.
#[must_use]
pub fn is_credential(name: &str) -> bool {
    let has = |words: &[&str]| name.split('_').any(|word| words.contains(&word));
    // `HF_HUB_DISABLE_IMPLICIT_TOKEN` is a switch.
    has(&["TOKEN", "TOKENS", "SECRET", "PASSWORD", "KEY", "CREDENTIALS"]) && !has(&["DISABLE"])
}
