//! Numbers with decimal commas and with separators of thousands. The other cells of a table say what `1.500` means.

/// French spreadsheets and others separate thousands with these.
const NO_BREAK_SPACES: [char; 2] = ['\u{a0}', '\u{202f}'];

/// How a cell differs from a number as programs write it.
#[derive(Debug, PartialEq, Eq)]
pub enum Spelling {
    /// It is such a number, or a text.
    AsWritten,
    /// It means this number, as `1.000,5` means `1000.5`.
    Plain(String),
    /// Its mark may be a decimal one, or may separate thousands.
    Ambiguous,
}

/// What is known about the numbers of a table.
#[derive(Clone, Copy, Debug)]
pub struct DecimalMarks {
    separator: u8,
    has_commas: bool,
    has_points: bool,
}

impl Default for DecimalMarks {
    fn default() -> Self {
        Self::new(b',')
    }
}

impl DecimalMarks {
    #[must_use]
    pub fn new(separator: u8) -> Self {
        Self { separator, has_commas: false, has_points: false }
    }

    /// Learns from a record. `0,5` shows a decimal comma, and so does `1,234` between semicolons.
    pub fn learn(&mut self, cells: &[String]) {
        for cell in cells {
            let cell = cell.trim();
            self.has_points = self.has_points || (has_decimal_mark(cell, '.', ',') && !has_thousands(cell, '.'));
            self.has_commas |=
                has_decimal_mark(cell, ',', '.') && (self.separator == b';' || !has_thousands(cell, ','));
        }
    }

    #[must_use]
    pub fn spelling(self, cell: &str) -> Spelling {
        let cell = cell.trim();
        if has_thousands(cell, '.') {
            return self.with_points(cell);
        }
        let whole = cell.split([',', '.']).next().unwrap_or_default();
        if NO_BREAK_SPACES.into_iter().any(|space| has_thousands(whole, space)) {
            let plain = cell.replace(NO_BREAK_SPACES, "").replace(',', ".");
            return if plain.parse::<f64>().is_ok() { Spelling::Plain(plain) } else { Spelling::AsWritten };
        }
        let is_comma_decimal = (self.has_commas || self.separator == b';') && !self.has_points;
        if has_decimal_mark(cell, ',', '.') {
            if has_thousands(cell, ',') && !is_comma_decimal {
                return Spelling::Ambiguous;
            }
            return Spelling::Plain(cell.replace('.', "").replace(',', "."));
        }
        if cell.contains(',') && has_decimal_mark(cell, '.', ',') {
            return Spelling::Plain(cell.replace(',', ""));
        }
        Spelling::AsWritten
    }

    /// For `1.500` and `1.000.000`. Where commas are decimal marks, spreadsheets write semicolons.
    fn with_points(self, cell: &str) -> Spelling {
        match (self.separator, self.has_commas, self.has_points) {
            (b';', true, false) => Spelling::Plain(cell.replace('.', "")),
            _ if cell.matches('.').count() > 1 => Spelling::AsWritten,
            (b',', ..) | (_, false, true) => Spelling::AsWritten,
            (b';', ..) | (_, true, false) => Spelling::Ambiguous,
            _ => Spelling::AsWritten,
        }
    }

    /// The number that a cell means. `None` for a text, and for an ambiguous number.
    #[must_use]
    pub fn number(self, cell: &str) -> Option<f64> {
        match self.spelling(cell) {
            Spelling::AsWritten => cell.trim().parse().ok(),
            Spelling::Plain(plain) => plain.parse().ok(),
            Spelling::Ambiguous => None,
        }
    }

    /// Whether a cell is a number, even if it is unknown which one.
    #[must_use]
    pub fn is_number(self, cell: &str) -> bool {
        self.number(cell).is_some() || self.spelling(cell) == Spelling::Ambiguous
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn without_sign(number: &str) -> &str {
    number.strip_prefix(['-', '+']).unwrap_or(number)
}

/// Whether a text can be a whole number with `mark` between its thousands, such as `1.500`.
fn has_thousands(text: &str, mark: char) -> bool {
    let Some((first, others)) = without_sign(text).split_once(mark) else { return false };
    let has_groups = others.split(mark).all(|group| group.len() == 3 && is_digits(group));
    has_groups && first.len() <= 3 && is_digits(first) && !first.starts_with('0')
}

/// Whether a text can be a number with the decimal mark `mark`, such as `0,5`, `1,5E-03` and `1.000,25`.
fn has_decimal_mark(text: &str, mark: char, of_thousands: char) -> bool {
    let Some((whole, rest)) = text.split_once(mark) else { return false };
    let (fraction, exponent) = rest.split_once(['e', 'E']).unwrap_or((rest, "0"));
    let is_whole = is_digits(without_sign(whole)) || has_thousands(whole, of_thousands);
    is_whole && is_digits(fraction) && is_digits(without_sign(exponent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_cells_decide_what_a_mark_before_three_digits_means() {
        for (separator, others, cell, expected) in [
            (b';', "0,5", "1.500", Some(1500.0)),
            (b';', "2,302", "-1.000.000", Some(-1e6)),
            (b';', "0.25", "1.500", Some(1.5)),
            (b';', "7", "1.500", None),
            (b';', "0,5 0.25", "1.500", None),
            (b';', "7", "1,500", Some(1.5)),
            (b';', "0.25", "1,500", None),
            (b'\t', "7", "1.500", Some(1.5)),
            (b'\t', "0,5", "1.500", None),
            (b'\t', "0,5", "1,500", Some(1.5)),
            (b',', "64,32", "1.500", Some(1.5)),
            (b',', "7", "1,500", None),
        ] {
            let mut marks = DecimalMarks::new(separator);
            marks.learn(&others.split(' ').map(str::to_owned).collect::<Vec<_>>());
            assert_eq!(marks.number(cell), expected, "{cell} beside {others}");
            assert!(marks.is_number(cell));
        }
    }

    #[test]
    fn a_clear_number_needs_no_other_cells() {
        let marks = DecimalMarks::default();
        for (cell, number) in [("0,500", 0.5), ("-1,5E-03", -0.0015), ("1.000,25", 1000.25), ("1,000.25", 1000.25)] {
            assert_eq!(marks.number(cell), Some(number), "{cell}");
        }
        assert_eq!(marks.number("1\u{a0}200,500"), Some(1200.5));
        for cell in ["007", "1 200", "1,2,3", "10.0.0.1", "1,5 kg", ","] {
            assert_eq!(marks.spelling(cell), Spelling::AsWritten, "{cell}");
        }
    }
}
