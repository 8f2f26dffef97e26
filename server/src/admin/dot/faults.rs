//! `DOT.FAULT`: injects network faults between nodes, for demos and tests.

use std::sync::Arc;

use crate::admin::dot::layout::unknown_node;
use crate::base::resp::{Reply, parse_integer};
use crate::cluster::faults;
use crate::cluster::peer::fault::Faults;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, NO_KEYS, on_connection, subcommands};
use crate::pipeline::step::Step;
use crate::pipeline::values::named;

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "DOT.FAULT",
    -2,
    &["admin"],
    NO_KEYS,
    "dot",
    "Injects network faults, for demos and tests.",
    fault,
)
.subcommands(subcommands::DOT_FAULT)];

fn fault(arguments: &Arguments<'_>, _: &mut Session, node: &Arc<Host>) -> Step {
    if !node.options.faults {
        return Reply::error(
            "ERR DOT.FAULT is for demonstrations and tests: start the node with --faults, or use dotted demo",
        )
        .into();
    }
    let sub = arguments.text(1).to_ascii_uppercase();
    let number = |max: i64| parse_integer(arguments.get(2)).filter(|n| (0..=max).contains(n));
    let mut faults = node.peers.faults();
    match (sub.as_str(), arguments.len()) {
        ("LIST", 2) => return list(&faults, node).into(),
        ("HEAL", 2) => faults = Faults::default(),
        ("CUT", 3..) => {
            let view = node.view();
            let mut isolated = std::collections::BTreeSet::new();
            for name in arguments.skip(2).map(String::from_utf8_lossy) {
                let Some(other) = view.members.by_name(&name) else { return unknown_node(&name, &view).into() };
                isolated.insert(other);
            }
            faults.cut = isolated;
        }
        ("DELAY", 3) => match number(60_000) {
            Some(ms) => faults.delay_ms = ms as u32,
            None => return Reply::error("ERR DELAY takes milliseconds, 0 to 60000").into(),
        },
        ("DROP", 3) => match number(100) {
            Some(percent) => faults.drop_percent = percent as u8,
            None => return Reply::error("ERR DROP takes a percentage, 0 to 100").into(),
        },
        _ => return Reply::error("ERR DOT.FAULT CUT node .. | HEAL | DELAY ms | DROP percent | LIST").into(),
    }
    let node = Arc::clone(node);
    Step::Wait(Box::pin(async move {
        faults::set_faults(node.handle(), faults).await;
        Reply::ok()
    }))
}

fn list(faults: &Faults, node: &Host) -> Reply {
    let view = node.view();
    let isolated = faults.cut.iter().map(|other| Reply::bulk(view.name(*other))).collect();
    named([
        ("cut", Reply::Array(isolated)),
        ("delay-ms", Reply::Integer(faults.delay_ms.into())),
        ("drop-percent", Reply::Integer(faults.drop_percent.into())),
    ])
}
