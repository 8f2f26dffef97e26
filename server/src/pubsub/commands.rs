//! Subscribing and publishing.

use std::sync::Arc;

use crate::base::glob;
use crate::base::resp::Reply;
use crate::cluster::peer::news::Topic;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::limits::{check_name, check_pattern};
use crate::pipeline::session::{Session, table_entry_bytes};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::{
    ALL_KEYS, ANYWHERE, Command, IN_TURN, KeySpec, NO_KEYS, ONE_KEY, OnConnection, on_connection, subcommands,
};
use crate::pipeline::step::Step;
use crate::pubsub::channels::MERGES_CHANNEL;
use crate::pubsub::subscriptions::{receivers_elsewhere, share_subscriptions, subscriptions};

const SUBSCRIPTION: &[&str] = &["pubsub", "pubsub-mode", IN_TURN];

/// Builds the row of a command that subscribes.
const fn subscribing(name: &'static str, keys: KeySpec, summary: &'static str, run: OnConnection) -> Command {
    on_connection(name, -2, SUBSCRIPTION, keys, "pubsub", summary, run).with(Flags::SUBSCRIBES)
}

/// Builds the row of a command that unsubscribes.
const fn unsubscribing(name: &'static str, keys: KeySpec, summary: &'static str, run: OnConnection) -> Command {
    on_connection(name, -1, SUBSCRIPTION, keys, "pubsub", summary, run)
}

pub(crate) static COMMANDS: &[Command] = &[
    subscribing("SUBSCRIBE", NO_KEYS, "Subscribes to channels; __merges__ shows this node's merges.", subscribe)
        .takes("channel .."),
    subscribing("PSUBSCRIBE", NO_KEYS, "Subscribes to channel patterns, such as __dot__:merges:user:*.", psubscribe)
        .takes("pattern .."),
    unsubscribing("UNSUBSCRIBE", NO_KEYS, "Unsubscribes from channels.", unsubscribe).takes("[channel ..]"),
    unsubscribing("PUNSUBSCRIBE", NO_KEYS, "Unsubscribes from channel patterns.", punsubscribe).takes("[pattern ..]"),
    on_connection(
        "PUBLISH",
        3,
        &["pubsub", "fast", ANYWHERE],
        NO_KEYS,
        "pubsub",
        "Sends a message to a channel's subscribers on all nodes, and returns their number.",
        publish,
    )
    .takes("channel message")
    .with(Flags::PUBLISHES),
    subscribing(
        "SSUBSCRIBE",
        ALL_KEYS,
        "Subscribes to shard channels, whose messages reach all nodes like any others.",
        ssubscribe,
    )
    .takes("channel .."),
    unsubscribing("SUNSUBSCRIBE", ALL_KEYS, "Unsubscribes from shard channels.", sunsubscribe).takes("[channel ..]"),
    on_connection(
        "SPUBLISH",
        3,
        &["pubsub", "fast", ANYWHERE],
        ONE_KEY,
        "pubsub",
        "Sends a message to a shard channel's subscribers on all nodes, and returns their number.",
        spublish,
    )
    .takes("channel message")
    .with(Flags::PUBLISHES),
    on_connection("PUBSUB", -2, &["pubsub"], NO_KEYS, "pubsub", "Describes the cluster's subscriptions.", pubsub)
        .with(Flags::DESCRIBES_NODE)
        .subcommands(subcommands::PUBSUB),
];

fn pubsub(arguments: &Arguments<'_>, _: &mut Session, node: &Arc<Host>) -> Step {
    let sub = arguments.keyword(1);
    let channels = subscriptions(node, if sub.starts_with("SHARD") { Topic::Shard } else { Topic::Channel });
    let reply = match (sub.as_str(), arguments.len()) {
        ("CHANNELS" | "SHARDCHANNELS", 2 | 3) => {
            if let Err(refused) = check_pattern(arguments.get(2)) {
                return refused.into();
            }
            let matches = |name: &[u8]| arguments.len() == 2 || glob::matches(arguments.get(2), name);
            Reply::array(channels.into_keys().filter(|name| matches(name)))
        }
        ("NUMSUB" | "SHARDNUMSUB", _) => {
            let count = |name: &[u8]| channels.get(name).copied().unwrap_or(0);
            Reply::Array(arguments.skip(2).flat_map(|name| [Reply::copied(name), Reply::count(count(name))]).collect())
        }
        ("NUMPAT", 2) => Reply::count(subscriptions(node, Topic::Pattern).len()),
        ("CHANNELS" | "SHARDCHANNELS", _) => subcommands::wrong_arity(arguments),
        _ => subcommands::unknown(arguments),
    };
    reply.into()
}

fn subscribe(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    subscribe_to(arguments, session, node, Topic::Channel)
}

fn psubscribe(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    subscribe_to(arguments, session, node, Topic::Pattern)
}

fn ssubscribe(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    subscribe_to(arguments, session, node, Topic::Shard)
}

fn unsubscribe(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    unsubscribe_from(arguments, session, node, Topic::Channel)
}

fn punsubscribe(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    unsubscribe_from(arguments, session, node, Topic::Pattern)
}

fn sunsubscribe(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    unsubscribe_from(arguments, session, node, Topic::Shard)
}

fn subscribe_to(arguments: &Arguments<'_>, session: &mut Session, node: &Host, topic: Topic) -> Step {
    let kind = match topic {
        Topic::Channel => "subscribe",
        Topic::Pattern => "psubscribe",
        Topic::Shard => "ssubscribe",
    };
    if let Err(refused) = arguments.skip(1).try_for_each(|name| check_name(node, name)) {
        return refused.into();
    }
    let replies = arguments.skip(1).map(|name| {
        if session.follows.entry(topic).or_default().insert(name.to_vec()) {
            session.follows_bytes += table_entry_bytes(name);
            crate::pubsub::state(node).channels.subscribe(topic, name, &session.subscriber);
        }
        confirmation(kind, topic, Reply::copied(name), session)
    });
    let replies = replies.collect();
    session.publish_state();
    share_subscriptions(node);
    session.has_new_subscriptions = !node.is_standalone();
    Step::Replies(replies)
}

fn unsubscribe_from(arguments: &Arguments<'_>, session: &mut Session, node: &Host, topic: Topic) -> Step {
    let kind = match topic {
        Topic::Channel => "unsubscribe",
        Topic::Pattern => "punsubscribe",
        Topic::Shard => "sunsubscribe",
    };
    let names: Vec<Vec<u8>> = match arguments.len() {
        1 => session.follows.get(&topic).into_iter().flatten().cloned().collect(),
        _ => arguments.skip(1).map(<[u8]>::to_vec).collect(),
    };
    if names.is_empty() {
        return Step::Replies(vec![confirmation(kind, topic, Reply::Null, session)]);
    }
    let replies = names.into_iter().map(|name| {
        crate::pubsub::state(node).channels.unsubscribe(topic, &name, session.id);
        if session.follows.get_mut(&topic).is_some_and(|names| names.remove(&name)) {
            session.follows_bytes -= table_entry_bytes(&name);
        }
        confirmation(kind, topic, Reply::bulk(name), session)
    });
    let replies = replies.collect();
    session.publish_state();
    share_subscriptions(node);
    session.has_new_subscriptions = !node.is_standalone();
    Step::Replies(replies)
}

/// Channels and patterns are counted together, and shard channels separately.
fn confirmation(kind: &'static str, topic: Topic, name: Reply, session: &Session) -> Reply {
    let count = match topic {
        Topic::Shard => session.following(Topic::Shard),
        _ => session.following(Topic::Channel) + session.following(Topic::Pattern),
    };
    Reply::Push(vec![Reply::copied(kind.as_bytes()), name, Reply::count(count)])
}

fn publish(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    publish_to(arguments, session, node, Topic::Channel)
}

fn spublish(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    publish_to(arguments, session, node, Topic::Shard)
}

fn publish_to(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>, topic: Topic) -> Step {
    let (channel, payload) = (arguments.get(1), arguments.get(2));
    if channel.starts_with(MERGES_CHANNEL) {
        return Reply::error("ERR this channel is reserved for the nodes' merge reports: publish to another channel")
            .into();
    }
    if let Err(refused) = check_name(node, channel) {
        return refused.into();
    }
    if session.pipelining.has_earlier {
        let channel = channel.to_vec();
        let payload = payload.to_vec();
        session.publication = Some(Box::new(move |_, node| send_message(topic, &channel, &payload, node)));
        // The publication gives the reply.
        return Reply::Null.into();
    }
    send_message(topic, channel, payload, node).into()
}

fn send_message(topic: Topic, channel: &[u8], payload: &[u8], node: &Host) -> Reply {
    crate::pubsub::subscriptions::publish(node, topic, channel, payload)
        .map_or_else(|refused| refused, |here| Reply::count(here + receivers_elsewhere(node, topic, channel)))
}
