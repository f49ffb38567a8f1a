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

/// Values are divided by this power of two, which is exact, so that their sum stays finite.
const SCALE: f64 = 4_294_967_296.0;

/// Collects the means. The sizes of the sections differ by at most one point.
#[derive(Default)]
pub(crate) struct SectionMeans {
    total: u64,
    sections: u64,
    seen: u64,
    current: OpenSection,
    pub(crate) points: Vec<Point>,
}

/// The section that is being read. A chart reads many millions of points, so a point must not cost a division.
#[derive(Default)]
struct OpenSection {
    /// The numbers of its middle point, and of the point after its last one.
    middle: u64,
    end: u64,
    /// The step and the time of its middle point.
    position: (i64, u64),
    /// Number of finite values.
    finite: u32,
    /// The first finite value, and the sum of the differences to it. So a constant series has exact means.
    first: f64,
    differences: f64,
}

impl SectionMeans {
    pub(crate) fn new(total: u64, most: u32) -> Self {
        Self { total, sections: u64::from(most).min(total).max(1), ..Self::default() }
    }

    /// Adds the next point. Returns whether more are expected.
    #[inline]
    pub(crate) fn push(&mut self, point: Point) -> bool {
        if self.seen == self.current.end {
            let end = (self.points.len() as u64 + 1) * self.total / self.sections;
            self.current = OpenSection { middle: self.seen.midpoint(end), end, ..OpenSection::default() };
        }
        let section = &mut self.current;
        if self.seen == section.middle {
            section.position = (point.step, point.at_unix_ms);
        }
        if point.value.is_finite() {
            if section.finite == 0 {
                section.first = point.value / SCALE;
            }
            section.finite += 1;
            section.differences += point.value / SCALE - section.first;
        }
        self.seen += 1;
        if self.seen >= section.end {
            // Without a finite value, this is NaN.
            let value = (section.first + section.differences / f64::from(section.finite)) * SCALE;
            self.points.push(Point { step: section.position.0, at_unix_ms: section.position.1, value });
        }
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
        assert_eq!(means(&[0.1; 7], 1), "3:1e-1 ");
    }
}
