//! The types of values without quotes.

use crate::Value;

/// The value of a text with a tag. `None` if the text does not match the tag.
pub(crate) fn as_tagged(text: &str, tag: &str) -> Option<Value> {
    let value = if tag == "bool" { scalar(&text.to_lowercase()) } else { scalar(text) };
    match (tag, value) {
        ("str", _) => Some(Value::Text(text.to_owned())),
        // The standard loaders of Python accept any text with the tag `!!null`.
        ("null", _) => Some(Value::Null),
        ("float", Some(Value::Int(_)) | None) => text.replace('_', "").parse().ok().map(Value::Float),
        ("int", Some(value @ Value::Int(_)))
        | ("float", Some(value @ Value::Float(_)))
        | ("bool", Some(value @ Value::Bool(_))) => Some(value),
        _ => None,
    }
}

/// Whether a text without quotes means null.
pub fn is_null(text: &str) -> bool {
    scalar(text) == Some(Value::Null)
}

/// The meaning of `true`, `False`, `yes`, `off` and the like.
pub fn truth(text: &str) -> Option<bool> {
    if let Some(Value::Bool(truth)) = scalar(text) { Some(truth) } else { None }
}

/// The value of a text without quotes: null, a boolean, a number, or the text. `None` if a number is too large.
pub(crate) fn scalar(text: &str) -> Option<Value> {
    let is_spelt = |word: &str| {
        text == word || text == word.to_uppercase() || text.strip_prefix(&word[..1].to_uppercase()) == Some(&word[1..])
    };
    if text.is_empty() || text == "~" || is_spelt("null") {
        return Some(Value::Null);
    }
    if ["true", "yes", "on"].iter().any(|word| is_spelt(word)) {
        return Some(Value::Bool(true));
    }
    if ["false", "no", "off"].iter().any(|word| is_spelt(word)) {
        return Some(Value::Bool(false));
    }
    if let Some(number) = whole(text) {
        return number.map(Value::Int);
    }
    Some(float(text).map_or_else(|| Value::Text(text.to_owned()), Value::Float))
}

/// Parses an integer. The outer `None` means that the text is not an integer. The inner `None` means that it is too
/// large.
#[allow(clippy::option_option, reason = "a text that is not a number differs from a number that is too large")]
fn whole(text: &str) -> Option<Option<i128>> {
    let digits = |text: &str, radix: u32| -> Option<Option<i128>> {
        let is_one = !text.is_empty() && text.chars().all(|c| c == '_' || c.is_digit(radix));
        let plain = text.replace('_', "");
        if is_one && !plain.is_empty() { Some(i128::from_str_radix(&plain, radix).ok()) } else { None }
    };
    for (prefix, radix) in [("0x", 16), ("0o", 8), ("0b", 2)] {
        if let Some(rest) = text.strip_prefix(prefix) {
            return digits(rest, radix);
        }
    }
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    match unsigned.as_bytes() {
        b"0" => Some(Some(0)),
        [b'1'..=b'9', ..] => {
            let number = digits(unsigned, 10)?;
            Some(if text.starts_with('-') { number.map(|number| -number) } else { number })
        }
        _ => None,
    }
}

/// Parses a number with a decimal point or an exponent.
fn float(text: &str) -> Option<f64> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let sign = if text.starts_with('-') { -1.0 } else { 1.0 };
    match unsigned.to_ascii_lowercase().as_str() {
        ".inf" => return Some(sign * f64::INFINITY),
        ".nan" => return Some(f64::NAN),
        _ => {}
    }
    // `parse` checks the exponent.
    let (mantissa, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let (before, after) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let has_point = mantissa.contains('.');
    // `1_000.5` is a number, `_1.5` and `1.5_0` are not. A number without a point must have an exponent.
    let is_whole = |text: &str| text.starts_with(|c: char| c.is_ascii_digit()) && is_digits(&text.replace('_', ""));
    let is_one = match (before.is_empty(), has_point) {
        (true, true) => !after.is_empty() && is_digits(after),
        (false, true) => is_whole(before) && is_digits(after),
        (false, false) => !exponent.is_empty() && is_digits(before),
        (true, false) => false,
    };
    if !is_one {
        return None;
    }
    let plain = mantissa.replace('_', "") + exponent;
    plain.parse::<f64>().ok().map(|number| sign * number)
}
