//! Compares two series of numbers, which stand for the words of two texts.

use imara_diff::{Algorithm, Diff, Token};
use serde_json::Value;

use crate::Outcome;

/// Returns the start and end of each old range to replace, and those of its new range, ascending.
pub(crate) fn execute(request: &Value) -> Outcome {
    let old = tokens(&request[0])?;
    let new = tokens(&request[1])?;
    let count = old.iter().chain(&new).map(|token| token.0 + 1).max().unwrap_or(0);
    let mut diff = Diff::default();
    diff.compute_with(Algorithm::Myers, &old, &new, count);
    Ok(diff
        .hunks()
        .map(|it| Value::from_iter([it.before.start, it.before.end, it.after.start, it.after.end]))
        .collect())
}

fn tokens(series: &Value) -> Result<Vec<Token>, &'static str> {
    let token = |number: &Value| Some(Token(number.as_u64()?.try_into().ok()?));
    series.as_array().and_then(|all| all.iter().map(token).collect()).ok_or("expected an array of numbers")
}
