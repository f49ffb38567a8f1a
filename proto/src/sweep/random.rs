//! Random numbers for searches. They are the same on every machine and in every version, which `rand` does not
//! promise. The generator is SplitMix64 (Steele et al. 2014).

/// A sequence of random numbers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Random(u64);

impl Random {
    /// Sequences with different seeds or labels are independent.
    pub(super) fn new(seed: u64, label: &str) -> Self {
        let hash = blake3::Hasher::new().update(&seed.to_le_bytes()).update(label.as_bytes()).finalize();
        Self(u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes")))
    }

    /// Another sequence for each `number`.
    pub(super) fn branch(self, number: u64) -> Self {
        Self(Self(self.0 ^ Self(number).bits()).bits())
    }

    pub(super) fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number above 0 and below 1.
    pub(super) fn position(&mut self) -> f64 {
        ((self.bits() >> 12) as f64 + 0.5) / (1u64 << 52) as f64
    }
}
