//! A measured value over several repetitions, with its range.

use std::fmt;

/// A measured value, with its result in each repetition.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RepeatedMeasurement {
    /// The value over all repetitions.
    pub(crate) overall: f64,
    /// The value of each repetition.
    pub(crate) each: Vec<f64>,
}

impl RepeatedMeasurement {
    /// The median of the repetitions, or `None` if there are none.
    pub(crate) fn median(each: &[f64]) -> Option<RepeatedMeasurement> {
        let mut sorted = each.to_vec();
        sorted.sort_by(f64::total_cmp);
        let lower = sorted.get(sorted.len().checked_sub(1)? / 2)?;
        Some(RepeatedMeasurement { overall: (lower + sorted[sorted.len() / 2]) / 2.0, each: sorted })
    }

    /// Combines two measurements with the function `of`: their overall values, and their values in each repetition.
    pub(crate) fn combine(
        &self,
        other: &RepeatedMeasurement,
        of: impl Fn(f64, f64) -> f64,
    ) -> RepeatedMeasurement {
        let each = self.each.iter().zip(&other.each).map(|(one, other)| of(*one, *other)).collect();
        RepeatedMeasurement { overall: of(self.overall, other.overall), each }
    }
}

/// Prints the value with its minimum and maximum, or alone for a single repetition.
impl fmt::Display for RepeatedMeasurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&digits(self.overall))?;
        if self.each.len() > 1 {
            let least = self.each.iter().copied().fold(f64::INFINITY, f64::min);
            let max = self.each.iter().copied().fold(f64::NEG_INFINITY, f64::max);
            write!(f, " [{} - {}]", digits(least), digits(max))?;
        }
        Ok(())
    }
}

/// Formats a value with three significant digits, or with all digits before the decimal point.
pub(crate) fn digits(value: f64) -> String {
    let digits = match value.abs() {
        v if v >= 100.0 => 0,
        v if v >= 10.0 => 1,
        _ => 2,
    };
    format!("{value:.digits$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_is_printed_with_its_range() {
        let format = |values: &[f64]| RepeatedMeasurement::median(values).map(|figure| figure.to_string());
        assert_eq!(format(&[]), None);
        assert_eq!(format(&[0.456]).as_deref(), Some("0.46"));
        assert_eq!(format(&[30.0, 1.0, 200.4]).as_deref(), Some("30.0 [1.00 - 200]"));
        assert_eq!(format(&[1.0, 2.0]).as_deref(), Some("1.50 [1.00 - 2.00]"));
    }
}
