//! Finds the regular expressions that are written in a path.

use serde_json::Value;

use crate::documents::json::path::query::{Segment, Selector, Term, Test};
use crate::documents::json::path::regex::Extent;

type Patterns<'p> = Vec<(&'p str, Extent)>;

pub(super) fn literal_patterns(segments: &[Segment]) -> Patterns<'_> {
    let mut patterns = Vec::new();
    for selector in segments.iter().flat_map(|segment| &segment.selectors) {
        if let Selector::Filter(test) = selector {
            visit_test(test, &mut patterns);
        }
    }
    patterns
}

fn visit_test<'p>(test: &'p Test, patterns: &mut Patterns<'p>) {
    match test {
        Test::AnyOf(all) | Test::AllOf(all) => all.iter().for_each(|inner| visit_test(inner, patterns)),
        Test::Not(inner) => visit_test(inner, patterns),
        Test::Holds(term) => visit_term(term, patterns),
        Test::Compare(left, operator, right) => {
            if let ("=~", Term::Literal(Value::String(pattern))) = (*operator, right) {
                patterns.push((pattern, Extent::Anywhere));
            }
            visit_term(left, patterns);
            visit_term(right, patterns);
        }
    }
}

fn visit_term<'p>(term: &'p Term, patterns: &mut Patterns<'p>) {
    match term {
        Term::Literal(_) => {}
        Term::Path(_, segments) => patterns.extend(literal_patterns(segments)),
        Term::Call(name, arguments) => {
            match (*name, &arguments[..]) {
                ("match", [_, Term::Literal(Value::String(pattern))]) => patterns.push((pattern, Extent::Whole)),
                ("search", [_, Term::Literal(Value::String(pattern))]) => patterns.push((pattern, Extent::Anywhere)),
                _ => {}
            }
            arguments.iter().for_each(|argument| visit_term(argument, patterns));
        }
    }
}
