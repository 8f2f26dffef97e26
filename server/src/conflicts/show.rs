//! `DOT.SHOW`: describes a key for people, as a read quorum has it or as each owner does.

use std::sync::Arc;

use futures_util::future::join_all;
use replica::{Dot, Keys, NodeId, View};
use serde::Serialize;

use crate::base::resp::{Protocol, Reply};
use crate::conflicts::copies::copy_at;
use crate::conflicts::describe::{Extent, describe};
use crate::conflicts::description::{Description, OwnCopy, some_dots};
use crate::conflicts::merge_report::dot_name;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::Done;
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::read_on_keys;
use crate::pipeline::spec::route::{Route, Uses};
use crate::pipeline::spec::{Command, ONE_KEY, READ_IN_TURN, on_keys};
use crate::pipeline::step::Step;
use crate::pipeline::via::Via;

pub(crate) static COMMANDS: &[Command] = &[on_keys(
    "DOT.SHOW",
    -2,
    READ_IN_TURN,
    ONE_KEY,
    "dot",
    "Describes a key for people: its values, their nodes and dots, and its conflicts.",
    show,
)
.takes("key [OWNERS | LOCAL] [JSON]")
.route(Route::OWN.uses(Uses::Unknown))];

/// The copies of the key that are shown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Copies {
    /// Those of a read quorum, as one.
    Merged,
    Owners,
    Local,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Lines,
    Json,
}

fn parse_options(arguments: &Arguments<'_>) -> Result<(Copies, Format), Reply> {
    let mut copies = Copies::Merged;
    let mut format = Format::Lines;
    for at in 2..arguments.len() {
        match arguments.keyword(at).as_str() {
            "OWNERS" if copies == Copies::Merged => copies = Copies::Owners,
            "LOCAL" if copies == Copies::Merged => copies = Copies::Local,
            "JSON" => format = Format::Json,
            _ => return Err(Reply::syntax_error()),
        }
    }
    Ok((copies, format))
}

fn show(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let key = arguments.get(1);
    let (copies, format) = match parse_options(arguments) {
        Ok(options) => options,
        Err(refused) => return refused.into(),
    };
    let show_merged = |keys: &Keys<'_, '_>| -> Done {
        let description = describe(key, keys, node, Extent::SCREEN)?;
        Ok(if format == Format::Json {
            json_reply(&description)
        } else {
            lines_reply(description.lines(keys.now_ms()))
        })
    };
    let session = match via {
        Via::Session(session) => session,
        Via::Call(_) if copies == Copies::Merged => return read_on_keys(key, arguments, via, node, &show_merged),
        Via::Call(_) => return Reply::error("ERR OWNERS and LOCAL cannot be used in a script or a transaction").into(),
    };
    let protocol = session.protocol;
    let step = if copies == Copies::Merged {
        read_on_keys(key, arguments, Via::Session(session), node, &show_merged)
    } else {
        if let Err(refused) = check_name(node, key) {
            return refused.into();
        }
        let name = session.database.stored(key).into_owned();
        Step::Wait(Box::pin(show_copies(name, copies, format, Arc::clone(node))))
    };
    step.map_reply(move |reply| if protocol == Protocol::Resp3 { as_verbatim(reply) } else { reply })
}

pub(crate) fn json_reply(value: &impl Serialize) -> Reply {
    // These types have no map, so they serialize without fail.
    Reply::bulk(serde_json::to_string(value).unwrap_or_default())
}

/// redis-cli prints a status as it is. It would quote a bulk string, and escape its line breaks.
pub(crate) fn lines_reply(lines: Vec<String>) -> Reply {
    Reply::Array(lines.into_iter().map(|line| Reply::Simple(line.into())).collect())
}

/// RESP3 has a type for text, which redis-cli prints without numbering its lines.
pub(crate) fn as_verbatim(reply: Reply) -> Reply {
    let Reply::Array(lines) = reply else { return reply };
    let lines = lines.into_iter().filter_map(|line| if let Reply::Simple(line) = line { Some(line) } else { None });
    Reply::Verbatim(lines.collect::<Vec<_>>().join("\n"))
}

/// One node's copy, compared with those of the others.
#[derive(Serialize)]
struct Compared {
    node: String,
    #[serde(flatten)]
    description: Description,
    /// The writes that another copy has, and this node has not received.
    lacks: Vec<String>,
    /// The writes that it has, and another node has replaced or removed.
    outdated: Vec<String>,
}

async fn show_copies(name: Vec<u8>, copies: Copies, format: Format, node: Arc<Host>) -> Reply {
    let view = node.view();
    let replicas = view.replicas(node.slots.partition_of_stored(&name));
    let mut owners = vec![node.id];
    if copies == Copies::Owners {
        owners = replicas.serving.iter().chain(&replicas.filling).copied().collect();
        crate::base::cold::sort_by(&mut owners, &|one, other| view.name(*one).cmp(&view.name(*other)));
    }
    let answers = join_all(owners.iter().map(|owner| copy_at(&node, *owner, &name))).await;
    let known: Vec<&OwnCopy> = answers.iter().flatten().collect();
    let compared: Vec<Compared> =
        owners.iter().zip(&answers).map(|(owner, answer)| compare(*owner, answer, &known, &view)).collect();
    if format == Format::Json {
        return json_reply(&compared);
    }
    let now_ms = node.clock.now().as_millis() as u64;
    let mut lines = Vec::new();
    for copy in compared {
        let mut own_lines = copy.description.lines(now_ms);
        own_lines[0].insert_str(0, &format!("at {}: ", copy.node));
        lines.extend(own_lines);
        if !copy.lacks.is_empty() {
            lines.push(format!("  lacks {}", some_dots(&copy.lacks)));
        }
        if !copy.outdated.is_empty() {
            lines.push(format!(
                "  still has {}, which another owner has replaced or removed",
                some_dots(&copy.outdated)
            ));
        }
    }
    lines_reply(lines)
}

fn compare(owner: NodeId, answer: &Result<OwnCopy, &str>, all: &[&OwnCopy], view: &View) -> Compared {
    let node = view.name(owner);
    let copy = match answer {
        Ok(copy) => copy,
        Err(why) => {
            return Compared {
                node,
                description: Description::of_summary(*why),
                lacks: Vec::new(),
                outdated: Vec::new(),
            };
        }
    };
    let mut lacks = Vec::new();
    let mut outdated = Vec::new();
    for other in all {
        lacks.extend(other.dots.iter().filter(|dot| !copy.clock.contains(dot)));
        if other.has_all_dots {
            let live: replica::Context = other.dots.iter().copied().collect();
            outdated.extend(copy.dots.iter().filter(|dot| other.clock.contains(dot) && !live.contains(dot)));
        }
    }
    let names = |mut dots: Vec<Dot>| {
        crate::base::cold::sort(&mut dots);
        dots.dedup();
        dots.iter().map(|dot| dot_name(dot, view)).collect()
    };
    Compared { node, description: copy.description.clone(), lacks: names(lacks), outdated: names(outdated) }
}
