//! Reduces a series to the means of equal sections. Charts smooth these, because an average of peaks is not the
//! average of the series.

use crate::series::Point;

/// What stands for a section of a series that has too many points.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reduction {
    /// Its lowest and its highest point.
    Peaks,
    /// The mean of its finite values, at the step and the time of its middle point.
    Means,
}

/// Collects the means. The sizes of the sections differ by at most one point.
pub(crate) struct SectionMeans {
    total: u64,
    sections: u64,
    seen: u64,
    /// Number of finite values in the current section.
    finite: f64,
    pub(crate) points: Vec<Point>,
}

impl SectionMeans {
    pub(crate) fn new(total: u64, most: u32) -> Self {
        Self { total, sections: u64::from(most).min(total).max(1), seen: 0, finite: 0.0, points: Vec::new() }
    }

    /// Adds the next point. Returns whether more are expected.
    pub(crate) fn push(&mut self, point: Point) -> bool {
        let start_of = |section: usize| section as u64 * self.total / self.sections;
        if self.seen == start_of(self.points.len()) {
            self.points.push(Point { value: f64::NAN, ..point });
            self.finite = 0.0;
        }
        let section = self.points.len() - 1;
        let mean = &mut self.points[section];
        if self.seen == start_of(section).midpoint(start_of(section + 1)) {
            (mean.step, mean.at_unix_ms) = (point.step, point.at_unix_ms);
        }
        if point.value.is_finite() {
            self.finite += 1.0;
            // A sum of large values could be infinite.
            let moved = mean.value + (point.value / self.finite - mean.value / self.finite);
            mean.value = if mean.value.is_nan() { point.value } else { moved };
        }
        self.seen += 1;
        self.seen < self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn means(values: &[f64], most: u32) -> String {
        let mut means = SectionMeans::new(values.len() as u64, most);
        for (step, &value) in (0..).zip(values) {
            assert_eq!(means.push(Point { step, at_unix_ms: 0, value }), step as usize + 1 < values.len());
        }
        means.points.iter().map(|point| format!("{}:{:e} ", point.step, point.value)).collect()
    }

    #[test]
    fn every_finite_value_counts_once() {
        assert_eq!(means(&[1.0, 1.0, 7.0, 2.0, 4.0, 3.0, 3.0], 2), "1:3e0 5:3e0 ");
        assert_eq!(means(&[1.0, 2.0], 500), "0:1e0 1:2e0 ");
        assert_eq!(means(&[f64::NAN, 2.0, f64::INFINITY, f64::NAN, 1e308, 1e308], 3), "1:2e0 3:NaN 5:1e308 ");
    }
}
