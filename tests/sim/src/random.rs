//! The simulation's only source of randomness: a splitmix64 sequence that the seed determines.

/// A seeded splitmix64 generator.
#[derive(Debug, Clone)]
pub(super) struct SimRng(u64);

impl SimRng {
    pub(super) fn new(seed: u64) -> Self {
        SimRng(seed)
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Forks an independent generator, so that one component's draws do not shift another's.
    pub(super) fn fork(&mut self) -> SimRng {
        SimRng(self.next())
    }

    /// A number below `of`, which must not be 0.
    pub(super) fn below(&mut self, of: u64) -> u64 {
        self.next() % of
    }

    /// A random number from `low` (inclusive) to `high` (exclusive).
    pub(super) fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low)
    }

    /// True with a probability of `of` in a thousand.
    pub(super) fn permille(&mut self, of: u64) -> bool {
        self.below(1000) < of
    }

    /// Picks a random element.
    pub(super) fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len() as u64) as usize]
    }

    /// An approximately exponentially distributed number with this mean.
    pub(super) fn exponential(&mut self, mean: u64) -> u64 {
        // Compute the logarithm in integers from 53 uniform bits, so that every machine gets the same result.
        let bits = (self.next() >> 11) | 1;
        let leading = u64::from(bits.leading_zeros() - 11);
        let rest = (bits << (leading + 11)) >> 32 & 0x7fff_ffff;
        // Approximate -ln(u) for the uniform sample u: ln 2 for each leading zero bit, plus a linear interpolation between
        // the two nearest powers of two.
        let thousandths = leading * 693 + (0x7fff_ffff - rest) * 693 / 0x7fff_ffff;
        (mean * thousandths / 1000).max(1)
    }

    /// Eight random bytes.
    pub(super) fn bytes8(&mut self) -> [u8; 8] {
        self.next().to_be_bytes()
    }

    /// Sixteen random bytes.
    pub(super) fn bytes16(&mut self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.next().to_be_bytes());
        bytes[8..].copy_from_slice(&self.next().to_be_bytes());
        bytes
    }
}
