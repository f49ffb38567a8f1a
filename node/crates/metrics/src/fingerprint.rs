//! Tells whether two curves have the same values, without keeping the values. A file of text may have them rounded.

/// Values with fewer significant digits resemble others by chance.
const DIGITS_MIN: i32 = 2;

/// What is remembered of the values of one curve.
#[derive(Debug, Default)]
pub(super) struct CurveFingerprint {
    all: ValuePrefix,
    /// Eight for each doubling. A twin that lags is thus compared at least up to nine tenths of its length.
    marks: Vec<ValuePrefix>,
    /// The most significant digits and the most decimals at a mark. `None` if the values were never text.
    precision: Option<(i32, i32)>,
}

/// The first `count` values. The sums are those of the finite ones.
#[derive(Clone, Copy, Debug, Default)]
struct ValuePrefix {
    count: u64,
    hash: u64,
    last: f64,
    sum: f64,
    absolute_sum: f64,
}

impl CurveFingerprint {
    pub(super) fn new(is_from_text: bool) -> Self {
        Self { precision: is_from_text.then_some((0, 0)), ..Self::default() }
    }

    /// Equal values have equal `bits`.
    pub(super) fn push(&mut self, bits: u64, number: f64) {
        let (all, finite) = (&mut self.all, if number.is_finite() { number } else { 0.0 });
        all.hash = (all.hash ^ bits).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        (all.count, all.last) = (all.count + 1, number);
        (all.sum, all.absolute_sum) = (all.sum + finite, all.absolute_sum + finite.abs());
        if all.count >> all.count.trailing_zeros() < 16 {
            self.marks.push(*all);
            self.precision = self.precision.map(|before| {
                let (digits, decimals) = precision_of(finite);
                (digits.max(before.0), decimals.max(before.1))
            });
        }
    }

    /// Whether the values so far differ from as many values of `other`, as far as that is known.
    pub(super) fn differs(&self, other: &Self, allows_rounding: bool) -> bool {
        other.at(self.all.count).is_some_and(|theirs| {
            let is_rounded = || self.rounds(&self.all, theirs) || other.rounds(theirs, &self.all);
            theirs.hash != self.all.hash && !(allows_rounding && is_rounded())
        })
    }

    pub(super) fn equals(&self, other: &Self) -> bool {
        self.pairs(other).all(|(own, theirs)| own.hash == theirs.hash)
    }

    /// Whether these are the values of `other` with fewer digits.
    pub(super) fn is_rounding_of(&self, other: &Self) -> bool {
        self.has_digits() && !self.equals(other) && self.pairs(other).all(|(own, exact)| self.rounds(own, exact))
    }

    /// The same for the last values alone.
    pub(super) fn ends_with_rounding_of(&self, other: &Self) -> bool {
        let last = |of: &Self| ValuePrefix { last: of.all.last, ..ValuePrefix::default() };
        self.has_digits() && self.rounds(&last(self), &last(other))
    }

    fn has_digits(&self) -> bool {
        self.precision.is_some_and(|(digits, _)| digits >= DIGITS_MIN)
    }

    fn at(&self, count: u64) -> Option<&ValuePrefix> {
        let mark = || self.marks.binary_search_by_key(&count, |mark| mark.count).ok().map(|at| &self.marks[at]);
        if count == self.all.count { Some(&self.all) } else { mark() }
    }

    fn pairs<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a ValuePrefix, &'a ValuePrefix)> {
        self.marks.iter().chain([&self.all]).filter_map(|own| Some((own, other.at(own.count)?)))
    }

    /// The file has a fixed number of decimals or of digits, and `exact` may have had only 32 bits.
    fn rounds(&self, own: &ValuePrefix, exact: &ValuePrefix) -> bool {
        let Some((digits, decimals)) = self.precision else { return false };
        let (absolute, relative, noise) =
            (0.5 * 10f64.powi(-decimals), 5.0 * 10f64.powi(-digits), f64::from(f32::EPSILON));
        let error = absolute.max(relative * 10f64.powf(own.last.abs().log10().floor())) + noise * own.last.abs();
        let is_near = match own.last {
            last if last.is_finite() => (last - exact.last).abs() <= error,
            last if last.is_nan() => exact.last.is_nan(),
            last => last.to_bits() == exact.last.to_bits(),
        };
        is_near && (own.sum - exact.sum).abs() <= absolute * own.count as f64 + (relative + noise) * own.absolute_sum
    }
}

/// The significant digits and the decimals in the shortest text of a finite number.
fn precision_of(number: f64) -> (i32, i32) {
    let text = format!("{number:e}");
    let (mantissa, exponent) = text.split_once('e').unwrap_or_default();
    let digits: i32 = mantissa.bytes().map(|byte| i32::from(byte.is_ascii_digit())).sum();
    (digits, digits - 1 - exponent.parse().unwrap_or(0))
}
