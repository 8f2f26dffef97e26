//! `SORT`: orders a list, set or sorted set by its elements or by other keys. Only reads across the slots of a cluster are not a snapshot.

use std::cmp::Ordering;
use std::sync::Arc;

use replica::{Answer, ByteString, CellId, CellKind, Found, Operation, Read, Request};

use crate::access::Access;
use crate::base::budget::Budget;
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::{Arguments, parse_float};
use crate::pipeline::dispatch::authorize::may_read_all;
use crate::pipeline::error::{Refused, refusal};
use crate::pipeline::group::dump::{Contents, Dump};
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::{RequestOptions, request_with, try_ask};
use crate::pipeline::session::Session;
use crate::pipeline::spec::access::{self, KeyAccess};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::route::{Rounds, Route, Uses};
use crate::pipeline::spec::{Command, ONE_KEY, READ_IN_TURN, WRITE_IN_TURN, on_connection};
use crate::pipeline::step::Step;
use crate::pipeline::values::winner;

pub(crate) static COMMANDS: &[Command] = &[
    on_connection(
        "SORT",
        -2,
        WRITE_IN_TURN,
        ONE_KEY,
        "generic",
        "Sorts a list, set or sorted set, and returns or stores the result.",
        sort,
    )
    .takes("key [BY pattern] [LIMIT offset count] [GET pattern] .. [ASC | DESC] [ALPHA] [STORE destination]")
    .with(Flags::MOVABLE_KEYS)
    .access(KeyAccess::All(Access::READ))
    .destination(access::stored_by_sort)
    .categories(&["write", "set", "sortedset", "list", "dangerous", "slow"])
    .route(Route::OWN.uses(Uses::Patterns).rounds(Rounds::OneIfPossible)),
    on_connection("SORT_RO", -2, READ_IN_TURN, ONE_KEY, "generic", "Returns a collection's elements, sorted.", sort_ro)
        .takes("key [BY pattern] [LIMIT offset count] [GET pattern] .. [ASC | DESC] [ALPHA]")
        .with(Flags::MOVABLE_KEYS)
        .access(KeyAccess::All(Access::READ))
        .categories(&["read", "set", "sortedset", "list", "dangerous", "slow"])
        .route(Route::OWN.uses(Uses::Patterns).rounds(Rounds::OneIfPossible)),
];

/// The maximum number of keys that the `GET` patterns may read.
const MAX_GETS: usize = 1_000_000;

/// A `BY` or `GET` pattern, which names a key or hash field for each element.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Pattern {
    Element,
    Key {
        name: Vec<u8>,
        field: Option<Vec<u8>>,
    },
    /// A pattern without `*`, which names nothing.
    Nothing,
}

impl Pattern {
    fn parse(text: &[u8]) -> Self {
        if text == b"#" {
            return Pattern::Element;
        }
        let Some(star) = text.iter().position(|byte| *byte == b'*') else { return Pattern::Nothing };
        let arrow = text.windows(2).skip(star).position(|two| two == b"->").map(|at| at + star);
        match arrow {
            Some(at) if at + 2 < text.len() => {
                Pattern::Key { name: text[..at].to_vec(), field: Some(text[at + 2..].to_vec()) }
            }
            _ => Pattern::Key { name: text.to_vec(), field: None },
        }
    }

    /// Returns the read that the pattern needs for an element.
    fn request(&self, element: &[u8], options: &RequestOptions, node: &Host) -> Option<Request> {
        let Pattern::Key { name, field } = self else { return None };
        let star = name.iter().position(|byte| *byte == b'*')?;
        let key = [&name[..star], element, &name[star + 1..]].concat();
        check_name(node, &key).ok()?;
        let read = Read::Cells(vec![Self::cell(field.as_deref())]);
        Some(request_with(options.scope, node, &key, Operation::Read(read)))
    }

    /// The memory that the pattern takes for one element, before any value is read.
    fn bytes_for(&self, element: &[u8]) -> usize {
        match self {
            Pattern::Element => element.len(),
            Pattern::Key { name, field } => name.len() + element.len() + field.as_ref().map_or(0, Vec::len),
            Pattern::Nothing => 0,
        }
    }

    fn cell(field: Option<&[u8]>) -> CellId {
        field.map_or_else(CellId::value, CellId::field)
    }

    fn value(&self, element: &[u8], answer: Option<&Answer>) -> Option<Vec<u8>> {
        match (self, answer) {
            (Pattern::Element, _) => Some(element.to_vec()),
            (Pattern::Key { field, .. }, Some(Answer::Found(found))) => {
                let kind = if field.is_some() { CellKind::Field } else { CellKind::Value };
                (found.kind == Some(kind)).then(|| winner(found, &Self::cell(field.as_deref())))?
            }
            _ => None,
        }
    }
}

/// The options of a `SORT`.
struct Sorting {
    by: Pattern,
    gets: Vec<Pattern>,
    limit: Option<(i64, i64)>,
    descending: bool,
    is_alpha: bool,
    store: Option<Vec<u8>>,
    options: RequestOptions,
}

impl Sorting {
    fn parse(arguments: &Arguments<'_>, options: RequestOptions, may_store: bool) -> Result<Self, Refused> {
        let mut sorting = Self {
            by: Pattern::Element,
            gets: Vec::new(),
            limit: None,
            descending: false,
            is_alpha: false,
            store: None,
            options,
        };
        let mut at = 2;
        while at < arguments.len() {
            let remaining = arguments.len() - at - 1;
            match arguments.keyword(at).as_str() {
                "ASC" => sorting.descending = false,
                "DESC" => sorting.descending = true,
                "ALPHA" => sorting.is_alpha = true,
                "LIMIT" if remaining >= 2 => {
                    sorting.limit = Some((arguments.integer(at + 1)?, arguments.integer(at + 2)?));
                    at += 2;
                }
                "BY" if remaining >= 1 => {
                    sorting.by = Pattern::parse(arguments.get(at + 1));
                    at += 1;
                }
                "GET" if remaining >= 1 => {
                    sorting.gets.push(Pattern::parse(arguments.get(at + 1)));
                    at += 1;
                }
                "STORE" if remaining >= 1 && may_store => {
                    sorting.store = Some(arguments.get(at + 1).to_vec());
                    at += 1;
                }
                _ => return Err(Reply::syntax_error().into()),
            }
            at += 1;
        }
        Ok(sorting)
    }

    /// Requires read access to all keys if a pattern is used, because it can name any key.
    fn check_rights(&self, session: &Session) -> Result<(), Reply> {
        let by = matches!(self.by, Pattern::Key { .. }).then_some("BY");
        let Some(option) = by.or((!self.gets.is_empty()).then_some("GET")) else { return Ok(()) };
        if may_read_all(&session.user) {
            return Ok(());
        }
        Err(Reply::error(format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")))
    }

    /// Sorts the elements by their weights, and applies the limit.
    fn order(&self, elements: Vec<Vec<u8>>, weights: &[Option<Vec<u8>>]) -> Result<Vec<Vec<u8>>, Reply> {
        debug_assert_eq!(elements.len(), weights.len(), "each element has a weight");
        let mut weighed = Vec::with_capacity(elements.len());
        for (element, weight) in elements.into_iter().zip(weights) {
            let number = match weight {
                _ if self.is_alpha => 0.0,
                None => 0.0,
                Some(text) if text.is_empty() => 0.0,
                Some(text) => parse_float(text)
                    .ok_or_else(|| Reply::error("ERR One or more scores can't be converted into double"))?,
            };
            weighed.push((number, weight, element));
        }
        if self.by != Pattern::Nothing {
            weighed.sort_by(|(x, x_name, x_element), (y, y_name, y_element)| {
                let order = if self.is_alpha { x_name.cmp(y_name) } else { x.total_cmp(y) };
                let order = match order {
                    // With `BY` and `ALPHA`, ties keep their order.
                    Ordering::Equal if self.is_alpha && matches!(self.by, Pattern::Key { .. }) => Ordering::Equal,
                    Ordering::Equal => x_element.cmp(y_element),
                    other => other,
                };
                if self.descending { order.reverse() } else { order }
            });
        }
        let elements = weighed.into_iter().map(|(_, _, element)| element);
        Ok(match self.limit {
            None => elements.collect(),
            Some((from, count)) => {
                let count = usize::try_from(count).unwrap_or(usize::MAX);
                elements.skip(usize::try_from(from).unwrap_or(0)).take(count).collect()
            }
        })
    }

    fn finish(self, values: Vec<Option<Vec<u8>>>, node: &Arc<Host>) -> Step {
        let Some(to) = self.store else { return Reply::array(values).into() };
        let count = values.len();
        let contents = Contents::List(values.into_iter().map(|value| ByteString(value.unwrap_or_default())).collect());
        self.options.store(&to, "sortstore", contents, count, node)
    }
}

fn sort(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    run(arguments, session, node, true)
}

fn sort_ro(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    run(arguments, session, node, false)
}

fn run(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>, may_store: bool) -> Step {
    let sorting = match Sorting::parse(arguments, RequestOptions::of(session), may_store) {
        Ok(sorting) => sorting,
        Err(refused) => return refused.into_step(node),
    };
    if let Err(refused) = sorting.check_rights(session) {
        return refused.into();
    }
    let key = arguments.get(1);
    let checked = check_name(node, key).and_then(|()| sorting.store.iter().try_for_each(|to| check_name(node, to)));
    if let Err(refused) = checked {
        return refused.into();
    }
    let all = request_with(session.scope(), node, key, Operation::Read(Read::All));
    Step::ask_one(all, move |answer, node| {
        let Answer::Found(found) = answer else { return refusal(&answer, node).into() };
        let Some(mut elements) = elements(&found) else { return Reply::wrong_type().into() };
        // `DESC` reverses a list or sorted set even without sorting.
        if sorting.by == Pattern::Nothing && sorting.descending {
            elements.reverse();
        }
        sort_by_weights(elements, sorting, node)
    })
}

fn elements(found: &Found) -> Option<Vec<Vec<u8>>> {
    let Some(dump) = Dump::of(found) else { return Some(Vec::new()) };
    match dump.contents {
        Contents::Set(all) | Contents::List(all) => Some(all.into_iter().map(|element| element.0).collect()),
        Contents::Sorted(mut all) => {
            all.sort_by(|(x, x_score), (y, y_score)| x_score.total_cmp(y_score).then_with(|| x.cmp(y)));
            Some(all.into_iter().map(|(element, _)| element.0).collect())
        }
        _ => None,
    }
}

/// Checks that applying each pattern to each element fits the command's memory budget.
fn check_patterns(patterns: &[Pattern], elements: &[Vec<u8>], node: &Host) -> Result<(), Reply> {
    let budget = Budget::of(node);
    elements.iter().try_for_each(|element| patterns.iter().try_for_each(|it| budget.charge(it.bytes_for(element))))
}

/// Reads the `BY` keys, sorts the elements, then reads the `GET` keys.
fn sort_by_weights(elements: Vec<Vec<u8>>, sorting: Sorting, node: &Arc<Host>) -> Step {
    if let Err(refused) = check_patterns(std::slice::from_ref(&sorting.by), &elements, node) {
        return refused.into();
    }
    let requests = elements.iter().filter_map(|element| sorting.by.request(element, &sorting.options, node)).collect();
    try_ask(requests, move |answers, node| {
        let mut answers = answers.iter();
        let weights = elements.iter().map(|element| {
            let was_read = sorting.by.request(element, &sorting.options, node).is_some();
            sorting.by.value(element, if was_read { answers.next() } else { None })
        });
        let weights: Vec<_> = weights.collect();
        sorting.order(elements, &weights).map_or_else(Step::Reply, |ordered| read_gets(ordered, sorting, node))
    })
}

fn read_gets(ordered: Vec<Vec<u8>>, sorting: Sorting, node: &Arc<Host>) -> Step {
    if sorting.gets.is_empty() {
        return sorting.finish(ordered.into_iter().map(Some).collect(), node);
    }
    if ordered.len().saturating_mul(sorting.gets.len()) > MAX_GETS {
        return Reply::error(format!("ERR SORT reads up to {MAX_GETS} other keys: use LIMIT")).into();
    }
    if let Err(refused) = check_patterns(&sorting.gets, &ordered, node) {
        return refused.into();
    }
    let wanted = |element: &Vec<u8>| -> Vec<Option<Request>> {
        sorting.gets.iter().map(|get| get.request(element, &sorting.options, node)).collect()
    };
    let wanted: Vec<Vec<Option<Request>>> = ordered.iter().map(wanted).collect();
    let was_read: Vec<Vec<bool>> = wanted.iter().map(|of_one| of_one.iter().map(Option::is_some).collect()).collect();
    let requests = wanted.into_iter().flatten().flatten().collect();
    try_ask(requests, move |answers, node| {
        let mut answers = answers.iter();
        let mut values = Vec::new();
        for (element, was_read) in ordered.iter().zip(was_read) {
            for (get, was_read) in sorting.gets.iter().zip(was_read) {
                values.push(get.value(element, if was_read { answers.next() } else { None }));
            }
        }
        sorting.finish(values, node)
    })
}
