//! The rules by which one value of a conflict is chosen.

use super::SIBLINGS;
use crate::request::arguments::parse_float;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Policy {
    /// The value that plain reads show.
    Latest,
    Least,
    Greatest,
    /// The first value that one of these nodes has written.
    Nodes(Vec<String>),
}

impl Policy {
    /// Returns the index of the value to keep, or `None` if the policy does not apply to the conflict.
    pub(crate) fn choose(&self, kind: &str, values: &[&[u8]], nodes: &[String]) -> Option<usize> {
        let numbers: Option<Vec<f64>> = values.iter().map(|value| parse_float(value)).collect();
        let order = |one: &usize, other: &usize| match &numbers {
            Some(numbers) => numbers[*one].total_cmp(&numbers[*other]),
            None => values[*one].cmp(values[*other]),
        };
        match self {
            Policy::Latest => Some(0),
            Policy::Nodes(wanted) => nodes.iter().position(|node| wanted.contains(node)),
            // Types, removals and destinations have no order.
            _ if kind != SIBLINGS => None,
            Policy::Least => (0..values.len()).min_by(order),
            Policy::Greatest => (0..values.len()).max_by(order),
        }
    }
}
