//! Finds a field in a query or in `multipart/form-data` (RFC 7578). A gateway reads `model` there, and a replica
//! replaces it without touching the other bytes.

use std::ops::Range;

/// The place of a field's value. `None` if the body is no such form, or lacks the field.
#[must_use]
pub fn find_in_multipart(content_type: &str, body: &[u8], name: &str) -> Option<Range<usize>> {
    let delimiter = format!("--{}", parameter(content_type, "boundary")?);
    let (mut offset, mut start) = (0_usize, None);
    let (mut is_in_headers, mut is_wanted) = (false, false);
    for line in body.split_inclusive(|&byte| byte == b'\n') {
        if line.strip_prefix(delimiter.as_bytes()).is_some_and(|rest| matches!(rest.trim_ascii(), b"" | b"--")) {
            if let Some(start) = start {
                // The line break belongs to the delimiter.
                return Some(start..offset.saturating_sub(2).max(start));
            }
            (is_in_headers, is_wanted) = (true, false);
        } else if is_in_headers && line == b"\r\n" {
            (is_in_headers, start) = (false, is_wanted.then_some(offset + line.len()));
        } else if is_in_headers && let Some((header, value)) = String::from_utf8_lossy(line).split_once(':') {
            is_wanted |= header.eq_ignore_ascii_case("content-disposition") && parameter(value, "name") == Some(name);
        }
        offset += line.len();
    }
    None
}

/// The place of a field's value in a path with a query. The value is still percent-encoded.
#[must_use]
pub fn find_in_query(target: &str, name: &str) -> Option<Range<usize>> {
    let mut offset = target.find('?')? + 1;
    for pair in target[offset..].split('&') {
        if pair.split_once('=').is_some_and(|(key, _)| key == name) {
            return Some(offset + name.len() + 1..offset + pair.len());
        }
        offset += pair.len() + 1;
    }
    None
}

fn parameter<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = header.split(';').filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim_matches('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_the_name_nor_the_content_of_a_file_is_a_field() {
        let body = "--b\r\nContent-Disposition: form-data; filename=\"model\"; name=\"file\"\r\n\r\n\
                    --bb\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nwrong\r\n\
                    --b\r\ncontent-disposition: form-data; name=model\r\n\r\nears\r\n--b--";
        let find =
            |end: usize| find_in_multipart("multipart/form-data; boundary=\"b\"", &body.as_bytes()[..end], "model");
        assert_eq!(find(body.len()).map(|place| &body[place]), Some("ears"));
        assert!((0..body.len() - 2).all(|end| find(end).is_none()));
    }

    #[test]
    fn a_key_of_a_query_must_match_as_a_whole() {
        let target = "/v1/voices?base_model=a&model=ears&x";
        assert_eq!(find_in_query(target, "model").map(|place| &target[place]), Some("ears"));
        assert_eq!(find_in_query("/v1/model=a", "model"), None);
    }
}
