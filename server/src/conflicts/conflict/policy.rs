//! The rules by which one value of a conflict is chosen.

use crate::conflicts::conflict::SIBLINGS;
use crate::pipeline::arguments::parse_float;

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
        // A double cannot tell large integers apart, such as times in nanoseconds.
        let integer = |index: usize| std::str::from_utf8(values[index]).ok()?.parse::<i128>().ok();
        let order = |one: usize, other: usize| match (&numbers, integer(one).zip(integer(other))) {
            (Some(_), Some((one, other))) => one.cmp(&other),
            (Some(numbers), None) => numbers[one].total_cmp(&numbers[other]),
            (None, _) => values[one].cmp(values[other]),
        };
        match self {
            Policy::Latest => Some(0),
            // After a restore, for one, the node does not tell the values apart.
            Policy::Nodes(wanted) if nodes.iter().all(|node| wanted.contains(node)) => None,
            Policy::Nodes(wanted) => nodes.iter().position(|node| wanted.contains(node)),
            // Types, removals and destinations have no order.
            _ if kind != SIBLINGS => None,
            Policy::Least => (0..values.len()).min_by(|one, other| order(*one, *other)),
            Policy::Greatest => (0..values.len()).min_by(|one, other| order(*other, *one)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Policy, SIBLINGS};

    #[test]
    fn numbers_compare_exactly_and_a_tie_keeps_what_shows() {
        for (values, least, greatest) in [
            (["1700000000000000002", "1700000000000000001"], 1, 0),
            (["9.5", "10"], 0, 1),
            (["1", "1.0"], 0, 0),
            (["9", "10x"], 1, 0),
        ] {
            let chosen =
                [Policy::Least, Policy::Greatest].map(|it| it.choose(SIBLINGS, &values.map(str::as_bytes), &[]));
            assert_eq!(chosen, [Some(least), Some(greatest)], "{values:?}");
        }
    }

    #[test]
    fn node_that_has_written_all_values_chooses_none() {
        let choose = |nodes: [&str; 2]| Policy::Nodes(vec!["a".into()]).choose(SIBLINGS, &[], &nodes.map(String::from));
        assert_eq!([["b", "a"], ["a", "a"], ["b", "c"]].map(choose), [Some(1), None, None]);
    }
}
