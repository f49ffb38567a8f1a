//! The one rule for what looks like a credential. It is a guess, so it only adds protection, such as a mask in a log.
//! `foundations/_secrets.py` has it for Python, and `proto/fixtures/credentials.txt` tests both.

/// One of these words makes any value a credential.
const CERTAIN: [&str; 8] =
    ["password", "passwd", "passphrase", "pgpassword", "secret", "credential", "credentials", "apikey"];
/// The same for these words before `key`.
const BEFORE_KEY: [&str; 3] = ["api", "access", "private"];
/// These words also name ordinary settings, such as `sort_key` and `eos_token`. Their value decides.
const POSSIBLE: [&str; 6] = ["token", "key", "pass", "pwd", "auth", "pat"];
const SWITCHES: [&str; 11] = ["", "0", "1", "true", "false", "yes", "no", "on", "off", "none", "null"];
/// Minimum length of a value that has one of the [`POSSIBLE`] words.
const LENGTH_MIN: usize = 8;

/// The part of a value that looks like a credential: all of it, or the password of a URL.
#[must_use]
pub fn credential_in<'a>(name: &str, value: &'a str) -> Option<&'a str> {
    if let Some(password) = password_of_url(value) {
        return Some(password);
    }
    if SWITCHES.iter().any(|switch| value.eq_ignore_ascii_case(switch)) || is_path(value) {
        return None;
    }
    let words = words(name);
    let has_word = |list: &[&str]| words.iter().any(|word| list.contains(&word.as_str()));
    let has_pair = words.windows(2).any(|pair| BEFORE_KEY.contains(&pair[0].as_str()) && pair[1] == "key");
    let is_credential = has_word(&CERTAIN) || has_pair || (has_word(&POSSIBLE) && looks_generated(value));
    is_credential.then_some(value)
}

/// Whether any value with this name could be a credential, or lead to one.
#[must_use]
pub fn may_name_credential(name: &str) -> bool {
    words(name).iter().any(|word| CERTAIN.contains(&word.as_str()) || POSSIBLE.contains(&word.as_str()))
}

/// A key in base64 can begin with a slash, too.
fn is_path(value: &str) -> bool {
    let is_base64 = value.chars().all(|letter| letter.is_ascii_alphanumeric() || "+/=".contains(letter));
    value.starts_with('/') && !(is_base64 && value.contains(|letter: char| letter.is_ascii_uppercase()))
}

/// `hf_a1B2c3D4` and `hf_aBcDeFgH` do. `accuracy`, `16384000` and `<|endoftext|>` do not.
fn looks_generated(value: &str) -> bool {
    let has_letter = value.contains(|letter: char| letter.is_ascii_alphabetic());
    let has_digit = value.contains(|digit: char| digit.is_ascii_digit());
    let has_lower_case = value.contains(|letter: char| letter.is_ascii_lowercase());
    let has_inner_capital = value.chars().skip(1).any(|letter| letter.is_ascii_uppercase());
    value.len() >= LENGTH_MIN
        && !value.starts_with(['<', '['])
        && ((has_letter && has_digit) || (has_lower_case && has_inner_capital))
}

fn password_of_url(value: &str) -> Option<&str> {
    value.split("://").skip(1).find_map(|rest| {
        let authority = rest.split(['/', ' ']).next()?;
        let (login, _host) = authority.rsplit_once('@')?;
        match login.split_once(':') {
            Some((_user, password)) => Some(password).filter(|password| !password.is_empty()),
            None => Some(login).filter(|token| token.len() >= 2 * LENGTH_MIN && looks_generated(token)),
        }
    })
}

/// The words of `WANDB_API_KEY` or `wandb.apiKey2`, in lower case.
fn words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut follows_lower_case = false;
    for letter in name.chars() {
        if follows_lower_case && letter.is_ascii_uppercase() {
            spaced.push(' ');
        }
        spaced.push(if letter.is_ascii_alphabetic() { letter.to_ascii_lowercase() } else { ' ' });
        follows_lower_case = letter.is_ascii_lowercase();
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_recognized_by_whole_words() {
        for line in include_str!("../../fixtures/credentials.txt").lines().filter(|line| !line.starts_with('#')) {
            let (variable, expected) = line.split_once(" -> ").unwrap();
            let (name, value) = variable.split_once('=').unwrap();
            assert_eq!(credential_in(name, value).unwrap_or("nothing"), expected, "{line}");
        }
    }
}
