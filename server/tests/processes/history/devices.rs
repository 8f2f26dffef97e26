//! Each saved edit of a document is live, has shown on the device that has replaced or deleted it, or is in the history.

use client::{Options, Status};
use fastrand::Rng;

use super::{entries, kept_values};
use crate::device_sync::{TIMEOUT, open, until, url};
use crate::support::in_memory;

#[test]
fn deletion_by_a_device_destroys_no_edit_that_it_has_not_seen() {
    let node = in_memory(&["--http", "127.0.0.1:0"]);
    let mut redis = node.client();
    for seed in seeds::range(8) {
        let (rng, data, key) = (&mut Rng::with_seed(seed), tempfile::tempdir().unwrap(), format!("note:{seed}"));
        redis.run(&format!("JSON.SET {key} $ {{}}"));
        let [(_ann, hers), (bob, his)] =
            ["ann", "bob"].map(|name| open(&data.path().join(name), Options::new([url(&node)]), &key));
        let mut edit = |number: usize| {
            if number % 3 == 2 {
                redis.run(&format!("JSON.SET {key} $.e{number} 1"));
            } else {
                hers.edit(|doc| doc.key(format!("e{number}")).set(1)).unwrap();
            }
            until(|| hers.status() == Status::Synced && hers.value().get(format!("e{number}")).is_some());
        };
        hers.wait_synced(TIMEOUT).unwrap();
        let (seen, unseen) = (rng.usize(..3), rng.usize(..3));
        (0..seen).for_each(&mut edit);
        until(|| his.status() == Status::Synced && his.value() == hers.value());
        bob.set_online(false);
        until(|| his.status() == Status::Offline);
        his.delete().unwrap();
        (seen..seen + unseen).for_each(&mut edit);
        let saved = hers.value();
        bob.set_online(true);
        until(|| [his.status(), hers.status()] == [Status::Deleted, Status::Deleted]);

        assert_eq!(redis.run(&format!("EXISTS {key}")), "0");
        if unseen == 0 {
            assert!(entries(&mut redis, &key).is_empty(), "seed {seed}");
            continue;
        }
        assert_eq!(kept_values(&mut redis, &key), [saved.to_string()], "seed {seed}");
        if rng.bool() {
            assert_eq!(hers.undelete(), Ok(true));
        } else {
            assert_eq!(redis.run(&format!("DOT.RESTORE {key} 2")), "OK");
        }
        let saved = saved.to_string();
        redis.until(&format!("JSON.GET {key}"), |value| value == saved);
    }
}

#[test]
fn hidden_value_that_a_device_overwrites_is_kept_and_one_that_it_removes_is_not() {
    let node = in_memory(&["--http", "127.0.0.1:0"]);
    let mut redis = node.client();
    let data = tempfile::tempdir().unwrap();
    redis.run(r#"JSON.SET note $ {"kept":0,"removed":0,"other":0}"#);
    let devices = ["ann", "bob"].map(|name| open(&data.path().join(name), Options::new([url(&node)]), "note"));
    let [(_, hers), (_, his)] = &devices;
    for (client, document) in &devices {
        until(|| document.status() == Status::Synced && document.value().get("kept").is_some());
        client.set_online(false);
        until(|| document.status() == Status::Offline);
    }
    // Each device replaces its own first value, which has shown there.
    for ((_, document), name) in devices.iter().zip(["ann", "bob"]) {
        for value in ["first", name] {
            document.edit(|doc| doc.key("kept").set(value)).unwrap();
        }
        document.edit(|doc| doc.key("removed").set(name)).unwrap();
    }
    devices.iter().for_each(|(client, _)| client.set_online(true));
    until(|| [hers.status(), his.status()] == [Status::Synced, Status::Synced] && hers.value() == his.value());
    // Equal values do not show that each has the other's edits, so each makes a last one.
    for (writer, reader, number) in [(hers, his, 1), (his, hers, 2)] {
        writer.edit(|doc| doc.key("other").set(number)).unwrap();
        until(|| reader.value()["other"] == number);
    }
    assert!(entries(&mut redis, "note").is_empty());

    let hidden = if hers.value()["kept"] == "ann" { r#""bob""# } else { r#""ann""# };
    hers.edit(|doc| doc.key("kept").set("new")).unwrap();
    hers.edit(|doc| doc.remove("removed")).unwrap();
    until(|| his.value().get("removed").is_none());
    let mut causes = Vec::from_iter(entries(&mut redis, "note").iter().map(|entry| entry["cause"].to_string()));
    causes.sort();
    assert_eq!(causes, [r#""deleted""#, r#""replaced""#]);
    assert_eq!(kept_values(&mut redis, "note"), [hidden]);
}
