//! A subscriber gets every message or is disconnected, by `client-output-buffer-limit`.

use crate::support::{Client, Process, in_memory, three_nodes};

const MESSAGES: usize = 400;

/// Publishes 20 MB at one node, while a subscriber at another reads nothing.
fn fall_behind(publisher: &Process, node: &Process) -> Client {
    let mut subscriber = node.client();
    subscriber.run("SUBSCRIBE news");
    let mut client = publisher.client();
    client.until("PUBSUB NUMSUB news", |count| count == "news\n1");
    let message = "x".repeat(50_000);
    (0..MESSAGES).for_each(|_| _ = client.call(&["PUBLISH", "news", &message]));
    subscriber
}

fn count_until_closed(mut subscriber: Client) -> usize {
    std::iter::from_fn(|| subscriber.try_receive_text()).take(MESSAGES).count()
}

#[test]
fn subscriber_within_the_limit_gets_every_message() {
    let node = in_memory(&[]);
    assert_eq!(count_until_closed(fall_behind(&node, &node)), MESSAGES);
}

#[test]
fn subscriber_beyond_the_hard_or_the_soft_limit_is_disconnected() {
    for limit in ["pubsub 1mb 0 0", "pubsub 0 1mb 0"] {
        let node = in_memory(&[]);
        assert_eq!(node.client().call(&["CONFIG", "SET", "client-output-buffer-limit", limit]), "OK");
        let subscriber = fall_behind(&node, &node);
        node.client().until("PUBSUB NUMSUB news", |count| count == "news\n0");
        assert!(count_until_closed(subscriber) < MESSAGES);
    }
}

#[test]
#[ignore = "long: starts three nodes"]
fn limit_of_the_cluster_applies_to_messages_from_other_nodes() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, _c] = three_nodes(data.path());
    assert_eq!(a.client().call(&["DOT.CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0"]), "OK");
    let subscriber = fall_behind(&a, &b);
    b.client().until("PUBSUB NUMSUB news", |count| count == "news\n0");
    assert!(count_until_closed(subscriber) < MESSAGES);
}
