//! Counts the rows of a request for batching, and checks the sizes of tensors before a worker allocates anything.

use std::collections::BTreeMap;

use hyper::StatusCode;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::response::HttpError;

/// Maximum number of dimensions. numpy has the same limit.
const DIMENSIONS_MAX: usize = 32;
/// Maximum length of one dimension. Without it, the shape `[10^12, 0]` would have no data but 10^12 rows.
const DIMENSION_MAX: u64 = crate::body::BODY_BYTES_MAX as u64;

/// What matters here of a request of the Open Inference Protocol.
#[derive(Deserialize)]
struct InferRequest<'a> {
    #[serde(borrow)]
    inputs: Vec<Tensor<'a>>,
}

#[derive(Deserialize)]
struct Tensor<'a> {
    name: String,
    shape: Vec<u64>,
    datatype: String,
    parameters: Option<TensorParameters>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct TensorParameters {
    binary_data_size: Option<u64>,
}

impl Tensor<'_> {
    /// Returns the number of its binary bytes.
    fn check(&self) -> Result<u64, HttpError> {
        let wrong = |what: &str| HttpError::bad_request(format!("input {}: {what}", self.name));
        let width: u64 = match self.datatype.as_str() {
            "BOOL" | "INT8" | "UINT8" => 1,
            "INT16" | "UINT16" | "FP16" | "BF16" => 2,
            // Each element of BYTES starts with its length in four bytes.
            "INT32" | "UINT32" | "FP32" | "BYTES" => 4,
            "INT64" | "UINT64" | "FP64" => 8,
            other => {
                let message = format!("input {}: {other} is not a datatype; use one like FP32 or BYTES", self.name);
                return Err(HttpError::new(StatusCode::UNPROCESSABLE_ENTITY, message));
            }
        };
        let extent = self.shape.iter().try_fold(1_u64, |product, &length| product.checked_mul(length.max(1)));
        let extent = extent.filter(|&extent| extent <= DIMENSION_MAX && self.shape.len() <= DIMENSIONS_MAX);
        let extent = extent.ok_or_else(|| wrong("its shape is too large"))?;
        let elements = if self.shape.contains(&0) { 0 } else { extent };
        match (self.parameters.as_ref().and_then(|parameters| parameters.binary_data_size), self.data) {
            (Some(size), _) if size == elements * width => Ok(size),
            (Some(size), _) if size > elements * width && self.datatype == "BYTES" => Ok(size),
            (Some(_), _) => Err(wrong("binary_data_size does not match its shape")),
            (None, Some(data)) if elements <= data.get().len() as u64 => Ok(0),
            (None, Some(_)) => Err(wrong("it has less data than its shape says")),
            (None, None) => Err(wrong("it has no data")),
        }
    }
}

/// Checks a request that consists of `json` and `binary_bytes` more bytes. Returns its rows, or 0 if it has none.
pub(crate) fn of_tensors(json: &[u8], binary_bytes: usize) -> Result<u32, HttpError> {
    let standard;
    let request: InferRequest<'_> = match serde_json::from_slice(json) {
        Err(_) => {
            standard = as_standard_json(json);
            serde_json::from_slice(&standard)
        }
        parsed => parsed,
    }
    .map_err(|error| HttpError::bad_request(format!("the body is not an inference request: {error}")))?;
    let mut announced = 0_u64;
    for tensor in &request.inputs {
        announced = announced.saturating_add(tensor.check()?);
    }
    if announced != binary_bytes as u64 {
        let message = format!("the inputs announce {announced} binary bytes, but the body has {binary_bytes}");
        return Err(HttpError::bad_request(message));
    }
    Ok(common(request.inputs.iter().map(|tensor| tensor.shape.first().copied())))
}

/// Blanks a byte order mark, and replaces the `NaN` and `Infinity` of Python's clients by 0. Only the check sees this copy.
fn as_standard_json(json: &[u8]) -> Vec<u8> {
    let mut copy = json.to_vec();
    for (word, first) in [("\u{feff}", b' '), ("NaN", b'0'), ("Infinity", b'0')] {
        for start in 0..copy.len() {
            if copy[start] == word.as_bytes()[0] && copy[start..].starts_with(word.as_bytes()) {
                copy[start..start + word.len()].fill(b' ');
                copy[start] = first;
            }
        }
    }
    copy
}

/// The fields of a JSON object. `None` for other texts.
pub(crate) fn fields(json: &[u8]) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_slice(json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)).ok()
}

/// The common length of the values of a JSON object, if all are lists. Otherwise 0.
pub(crate) fn of_object(json: &[u8]) -> u32 {
    let length =
        |value: &RawValue| serde_json::from_str::<Vec<IgnoredAny>>(value.get()).ok().map(|list| list.len() as u64);
    let rows = |(name, value): (&String, &&RawValue)| match name.as_str() {
        "dataframe_split" => length(fields(value.get().as_bytes())?.get("data")?),
        _ => length(value),
    };
    fields(json).map_or(0, |object| common(object.iter().map(rows)))
}

fn common(mut lengths: impl Iterator<Item = Option<u64>>) -> u32 {
    let first = lengths.next().flatten();
    first.filter(|_| lengths.all(|length| length == first)).and_then(|rows| rows.try_into().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lists_of_one_length_are_rows() {
        assert_eq!(of_object(br#"{"a": [1, 2], "b": [[3], [4]]}"#), 2);
        assert_eq!(of_object(br#"{"dataframe_split": {"columns": ["a"], "data": [[1], [2], [3]]}}"#), 3);
        for other in [r#"{"a": [1, 2], "b": [3]}"#, r#"{"a": [1], "b": 3}"#, "{}", "[1]", ""] {
            assert_eq!(of_object(other.as_bytes()), 0, "{other}");
        }
    }
}
