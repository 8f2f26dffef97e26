//! `LCS`: the longest common subsequence of two strings.

use std::sync::Arc;

use replica::{Answer, CellId, CellKind, Operation, Read};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Refused, first_refusal};
use crate::pipeline::requests::{ask, request};
use crate::pipeline::session::Session;
use crate::pipeline::spec::route::Route;
use crate::pipeline::spec::{Command, READ, TWO_KEYS, on_connection};
use crate::pipeline::step::Step;
use crate::pipeline::values::winner;

/// The maximum size of the table that `LCS` fills.
const MAX_TABLE_CELLS: usize = 64 * 1024 * 1024;

pub(crate) static COMMANDS: &[Command] =
    &[on_connection("LCS", -3, READ, TWO_KEYS, "string", "Returns the longest common subsequence of two values.", lcs)
        .takes("key other-key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]")
        .route(Route::OWN)];

/// The options that choose the reply.
#[derive(Default)]
struct Options {
    length_only: bool,
    with_ranges: bool,
    with_match_len: bool,
    min_match_len: usize,
}

impl Options {
    fn parse(arguments: &Arguments<'_>) -> Result<Self, Refused> {
        let mut options = Self::default();
        let mut at = 3;
        while at < arguments.len() {
            match arguments.keyword(at).as_str() {
                "LEN" => options.length_only = true,
                "IDX" => options.with_ranges = true,
                "WITHMATCHLEN" => options.with_match_len = true,
                "MINMATCHLEN" if at + 1 < arguments.len() => {
                    at += 1;
                    options.min_match_len = usize::try_from(arguments.integer(at)?).unwrap_or(0);
                }
                _ => return Err(Reply::syntax_error().into()),
            }
            at += 1;
        }
        if options.length_only && options.with_ranges {
            return Err(Reply::error("ERR If you want both the length and indexes, please just use IDX.").into());
        }
        Ok(options)
    }

    fn reply(&self, x: &[u8], y: &[u8]) -> Reply {
        if (x.len() + 1).saturating_mul(y.len() + 1) > MAX_TABLE_CELLS {
            return Reply::error(format!(
                "ERR the values are too long for LCS: the product of their lengths is over {MAX_TABLE_CELLS}"
            ));
        }
        let matches = matches(x, y);
        if self.length_only {
            return Reply::count(matches.len());
        }
        if !self.with_ranges {
            return Reply::bulk(matches.iter().rev().map(|(at, _)| x[*at]).collect::<Vec<u8>>());
        }
        let runs = matches.chunk_by(|later, earlier| (earlier.0 + 1, earlier.1 + 1) == *later);
        let ranges = runs.filter(|run| run.len() >= self.min_match_len).map(|run| {
            let ends = [run[0].0, run[0].1].map(|last| Reply::array([last + 1 - run.len(), last].map(Reply::count)));
            Reply::Array(ends.into_iter().chain(self.with_match_len.then(|| Reply::count(run.len()))).collect())
        });
        let fields = [("matches", Reply::Array(ranges.collect())), ("len", Reply::count(matches.len()))];
        Reply::map(fields.map(|(name, it)| (Reply::bulk(name), it)))
    }
}

fn lcs(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let options = Options::parse(arguments);
    let read = |at| request(session, node, arguments.get(at), Operation::Read(Read::Cells(vec![CellId::value()])));
    ask([1, 2].map(read).into(), move |answers, node| {
        let [Answer::Found(x), Answer::Found(y)] = &answers[..] else {
            return first_refusal(&answers, node).unwrap_or(Reply::Null).into();
        };
        if [x, y].iter().any(|found| found.kind.is_some_and(|kind| kind != CellKind::Value)) {
            return Reply::error("ERR The specified keys must contain string values").into();
        }
        let [x, y] = [x, y].map(|found| winner(found, &CellId::value()).unwrap_or_default());
        options.map_or_else(|refused| refused.into_step(node), |wanted| wanted.reply(&x, &y).into())
    })
}

/// Returns the positions of the subsequence's bytes in both strings, last first. O(product of the lengths) in time and
/// memory.
fn matches(x: &[u8], y: &[u8]) -> Vec<(usize, usize)> {
    let width = y.len() + 1;
    let mut table = vec![0_u32; (x.len() + 1) * width];
    for i in 1..=x.len() {
        for j in 1..=y.len() {
            table[i * width + j] = if x[i - 1] == y[j - 1] {
                table[(i - 1) * width + j - 1] + 1
            } else {
                table[(i - 1) * width + j].max(table[i * width + j - 1])
            };
        }
    }
    let mut i = x.len();
    let mut j = y.len();
    let mut found = Vec::new();
    while i > 0 && j > 0 {
        if x[i - 1] == y[j - 1] {
            (i, j) = (i - 1, j - 1);
            found.push((i, j));
        } else if table[(i - 1) * width + j] > table[i * width + j - 1] {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    found
}
