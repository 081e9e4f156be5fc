//! Exact quantiles of measured durations. Every sample is kept.

use std::time::Duration;

/// A set of duration samples.
#[derive(Debug, Clone, Default)]
pub(crate) struct LatencySamples(Vec<Duration>);

impl LatencySamples {
    /// Adds a sample.
    pub(crate) fn push(&mut self, sample: Duration) {
        self.0.push(sample);
    }

    /// The number of samples.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Adds all samples of another set.
    pub(crate) fn extend(&mut self, other: LatencySamples) {
        self.0.extend(other.0);
    }

    /// The nearest-rank quantile for `share` (0 to 1), or `None` without samples.
    pub(crate) fn quantile(&self, share: f64) -> Option<Duration> {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        let rank = (share * sorted.len() as f64).ceil() as usize;
        sorted.get(rank.max(1) - 1).copied()
    }

    /// A quantile formatted in milliseconds.
    pub(crate) fn millis(&self, share: f64) -> String {
        self.quantile(share).map_or_else(|| "-".to_owned(), |d| format!("{:.2}", d.as_secs_f64() * 1000.0))
    }
}

impl FromIterator<Duration> for LatencySamples {
    fn from_iter<I: IntoIterator<Item = Duration>>(samples: I) -> Self {
        LatencySamples(samples.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_samples() {
        let samples: LatencySamples = (1..=100).map(Duration::from_millis).collect();
        let at = |share| samples.quantile(share).unwrap().as_millis();
        assert_eq!([at(0.0), at(0.5), at(0.99), at(0.991), at(1.0)], [1, 50, 99, 100, 100]);
        assert_eq!(LatencySamples::default().quantile(0.5), None);
    }
}
