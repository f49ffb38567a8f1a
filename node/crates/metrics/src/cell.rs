//! Encodes values in 64 bits. A number is stored as a float. Other values are stored as a quiet NaN whose two highest
//! payload bits are set. No processor creates such a NaN itself (IEEE 754-2019, §6.2.1). The next two bits are the
//! type, and the lower 48 bits are the position of a text.

const MARK: u64 = 0x7ffe_0000_0000_0000;
const MARKED: u64 = 0xfffe_0000_0000_0000;
const TEXT: u64 = 1 << 48;
const OFFSET: u64 = TEXT - 1;

/// The decoded value of a cell.
#[derive(Debug, PartialEq)]
pub(super) enum CellValue {
    Number(f64),
    Bool(bool),
    /// The position of the text.
    Text(u64),
}

pub(super) fn of_number(value: f64) -> u64 {
    // All NaNs are stored in the same way, because programs may use any payload.
    if value.is_nan() { f64::NAN.to_bits() } else { value.to_bits() }
}

pub(super) fn of_bool(value: bool) -> u64 {
    MARK | u64::from(value)
}

pub(super) fn of_text(offset: u64) -> u64 {
    MARK | TEXT | offset & OFFSET
}

pub(super) fn decode(bits: u64) -> CellValue {
    match (bits & MARKED == MARK, bits & TEXT != 0) {
        (false, _) => CellValue::Number(f64::from_bits(bits)),
        (true, false) => CellValue::Bool(bits & 1 == 1),
        (true, true) => CellValue::Text(bits & OFFSET),
    }
}

/// The number that is used to compare points: 1 and 0 for booleans, and NaN for texts.
pub(super) fn rank(bits: u64) -> f64 {
    let value = f64::from_bits(bits);
    if !value.is_nan() {
        return value;
    }
    match decode(bits) {
        CellValue::Bool(value) => f64::from(u8::from(value)),
        _ => f64::NAN,
    }
}
