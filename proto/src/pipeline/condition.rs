//! The condition of a step: `true`, `false`, or a comparison of two values. The left one may be a metric of another
//! step, as in `evaluate.accuracy >= 0.9` or `train.min:loss < 1`.

use std::cmp::Ordering;

use super::graph::is_step_name;
use crate::model::statistic::Statistic;
use crate::model::track::Scalar;

/// Each operator with the results that make it true. Longer operators come first.
const OPERATORS: [(&str, &[Ordering]); 6] = [
    (">=", &[Ordering::Greater, Ordering::Equal]),
    ("<=", &[Ordering::Less, Ordering::Equal]),
    ("==", &[Ordering::Equal]),
    ("!=", &[Ordering::Less, Ordering::Greater]),
    (">", &[Ordering::Greater]),
    ("<", &[Ordering::Less]),
];
const CONDITION_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The result is known at the submission.
    Constant(bool),
    /// The result depends on a metric, which may have a prefix such as `min:`.
    Metric { step: String, metric: String, comparison: Comparison },
}

/// An operator and the value on its right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    accepted: &'static [Ordering],
    right: String,
}

impl Condition {
    /// An empty text is true.
    ///
    /// # Errors
    /// What is wrong, and what to write.
    pub fn parse(text: &str) -> Result<Self, String> {
        let usage = || "write true, false, or one comparison such as evaluate.accuracy >= 0.9".to_owned();
        match text.trim() {
            "" | "true" => return Ok(Self::Constant(true)),
            "false" => return Ok(Self::Constant(false)),
            _ if text.len() > CONDITION_MAX || text.contains(char::is_control) => return Err(usage()),
            _ => {}
        }
        let split = |&(operator, accepted): &(&str, &'static [Ordering])| Some((text.split_once(operator)?, accepted));
        let ((left, right), accepted) = OPERATORS.iter().find_map(split).ok_or_else(usage)?;
        let (left, right) = (left.trim(), right.trim());
        if [left, right].iter().any(|side| side.is_empty() || side.contains(['<', '>', '='])) {
            return Err(usage());
        }
        let comparison = Comparison { accepted, right: unquoted(right).to_owned() };
        // The prefix may also stand before the step.
        let (statistic, path) = Statistic::split(left);
        let prefix = statistic.map(|it| format!("{}:", it.name())).unwrap_or_default();
        let measured = path.split_once('.').filter(|(step, metric)| is_step_name(step) && !metric.is_empty());
        let is_ordered = accepted.contains(&Ordering::Less) != accepted.contains(&Ordering::Greater);
        let mut values = measured.is_none().then_some(left).into_iter().chain([right]);
        if let Some(value) = values.find(|value| is_ordered && unquoted(value).parse::<f64>().is_err()) {
            return Err(format!("{value} is not a number; write a number, or STEP.METRIC on the left side"));
        }
        Ok(match measured {
            Some((step, metric)) => Self::Metric { step: step.to_owned(), metric: prefix + metric, comparison },
            None => Self::Constant(comparison.holds(unquoted(left))),
        })
    }

    /// The step whose metric is compared.
    #[must_use]
    pub fn step(&self) -> Option<&str> {
        match self {
            Self::Constant(_) => None,
            Self::Metric { step, .. } => Some(step),
        }
    }
}

impl Comparison {
    /// Whether it is true for the value of a metric, and that value as text.
    #[must_use]
    pub fn test(&self, value: &Scalar) -> (bool, String) {
        let text = match value {
            Scalar::Number(number) => number.get().to_string(),
            Scalar::Bool(flag) => flag.to_string(),
            Scalar::Text(text) => text.clone(),
        };
        (self.holds(&text), text)
    }

    /// Every comparison with NaN is false, so a model whose training has diverged never passes.
    fn holds(&self, left: &str) -> bool {
        let order = match (left.parse::<f64>(), self.right.parse::<f64>()) {
            (Ok(left), Ok(right)) => left.partial_cmp(&right),
            _ if left == self.right => Some(Ordering::Equal),
            // Texts have no order.
            _ => return self.accepted == [Ordering::Less, Ordering::Greater],
        };
        order.is_some_and(|order| self.accepted.contains(&order))
    }
}

fn unquoted(text: &str) -> &str {
    ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(text)
}
