//! No edit of a document is lost or misplaced in silence: with devices, and with backends that use `JSON.*` on both sides of
//! netsplits.

#[path = "../../../crdt/tests/all/no_edit_lost/model.rs"]
#[allow(dead_code, reason = "the tests of `crdt` use the rest")]
mod model;

use crdt::hub::Status;
use crdt::{Memory, PathSegment};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::documents::{Phone, heal, value};
use model::{Edits, Model, Path, Step, View, World, defaults};

const PHONES: usize = 2;

struct Nodes {
    cluster: Cluster,
    phones: Vec<Phone>,
    random: fastrand::Rng,
}

fn phone(storage: Memory, version: usize, random: &mut fastrand::Rng) -> Phone {
    let mut phone = Phone::open(storage, random.u64(..) | 1);
    phone.device.initialize(defaults(version)).unwrap();
    phone
}

/// Parses a path that has only plain names and indexes.
fn path_in(text: &str) -> Path {
    let segment = |it: &str| it.parse().map_or_else(|_| PathSegment::Name(it.to_owned()), PathSegment::Index);
    text.split(['$', '.', '[', ']']).filter(|it| !it.is_empty()).map(segment).collect()
}

fn text_of(path: &Path) -> String {
    let segment = |it: &PathSegment| if let PathSegment::Index(at) = it { format!("[{at}]") } else { format!(".{it}") };
    format!("${}", path.iter().map(segment).collect::<String>())
}

/// Returns JSON that is one word of a command.
fn word(value: &Value) -> String {
    value.to_string().replace(' ', "\\u0020")
}

fn conflicts(cluster: &mut Cluster, node: usize) -> Vec<(String, Path, Vec<Value>)> {
    let reply = cluster.run(node, "DOT.GET k").reply;
    let listed = reply.iter().position(|it| it == "conflicts").map_or(&[][..], |at| &reply[at + 1..]);
    let conflict = |words: &[String]| match words {
        [id, _, _, _, path, _, values @ ..] => {
            (id.clone(), path_in(path), values.iter().map(|it| serde_json::from_str(it).unwrap()).collect())
        }
        other => panic!("{other:?}"),
    };
    listed.split(|it| it == "id").skip(1).map(conflict).collect()
}

impl World for Nodes {
    const WRITERS: usize = PHONES + 2;
    const BACKENDS: usize = 2;

    fn read(&mut self, writer: usize) -> View {
        match writer.checked_sub(PHONES) {
            None => View::of(&self.phones[writer].device),
            Some(node) => View { value: value(&mut self.cluster, node), conflicts: conflicts(&mut self.cluster, node) },
        }
    }

    fn edit(&mut self, writer: usize, step: &Step) {
        let (node, command) = match (writer.checked_sub(PHONES), step) {
            (None, Step::Undo) => return self.phones[writer].device.undo().map(drop).unwrap(),
            (None, _) => return self.phones[writer].device.edit(|root| step.apply(root)).unwrap(),
            (Some(node), Step::Set(path, value)) => (node, format!("JSON.SET k {} {}", text_of(path), word(value))),
            (Some(node), Step::Resolve(id, choice)) => {
                (node, format!("DOT.RESOLVE k PICK {} CONFLICT {id}", choice + 1))
            }
            (Some(node), Step::Add(path, amount)) => {
                let exists = self.cluster.run(node, &format!("JSON.GET k {}", text_of(path))).reply != ["[]"];
                (node, format!("JSON.{} k {} {amount}", if exists { "NUMINCRBY" } else { "SET" }, text_of(path)))
            }
            (Some(_), other) => unreachable!("a backend sets the whole document, and cannot {other:?}"),
        };
        let had_conflicts = !conflicts(&mut self.cluster, node).is_empty();
        let reply = self.cluster.run(node, &command).reply;
        assert!(had_conflicts || conflicts(&mut self.cluster, node).is_empty(), "the index would miss {command}");
        assert!(!reply[0].starts_with('-'), "{command}: {reply:?}");
    }

    fn sync(&mut self, one: usize, other: usize) {
        for writer in [one, other].into_iter().filter(|writer| *writer < PHONES) {
            self.phones[writer].sync(&mut self.cluster, self.random.usize(..3));
        }
    }

    fn disturb(&mut self, random: &mut fastrand::Rng) {
        let (node, writer) = (random.usize(..3), random.usize(..PHONES));
        match random.u8(..8) {
            0..3 => self.cluster.split(&[node]),
            3 | 4 => heal(&mut self.cluster),
            5 => self.cluster.restart(node),
            6 => drop(self.cluster.run(node, "JSON.COMPACT k")),
            _ => self.phones[writer] = phone(self.phones[writer].storage.clone(), writer + 1, random),
        }
    }

    fn settle(&mut self) {
        heal(&mut self.cluster);
        (0..4).for_each(|_| self.sync(0, 1));
        assert!(self.phones.iter().all(|phone| phone.device.status() == Status::Synced));
    }
}

fn assert_lww_ends_all_conflicts(nodes: &mut Nodes) {
    let is_listed = |cluster: &mut Cluster| cluster.run(0, "DOT.CONFLICTS 0").reply == ["0", "k"];
    assert_eq!(is_listed(&mut nodes.cluster), !conflicts(&mut nodes.cluster, 0).is_empty());
    let before = value(&mut nodes.cluster, 0);
    assert_eq!(nodes.cluster.run(0, "DOT.RESOLVE k LWW").reply, ["nil", "1"]);
    nodes.settle();
    assert_eq!(value(&mut nodes.cluster, 0), before);
    assert!(!is_listed(&mut nodes.cluster) && conflicts(&mut nodes.cluster, 0).is_empty());
}

#[test]
fn every_edit_through_a_cluster_shows_or_was_replaced_or_is_listed() {
    let run = |seed: u64| {
        let mut random = fastrand::Rng::with_seed(!seed);
        let phones = (0..PHONES).map(|writer| phone(Memory::default(), writer + 1, &mut random)).collect();
        let mut nodes = Nodes { cluster: Cluster::new(&[0; 3], 1), phones, random };
        // The backends have no defaults, so a device creates the document.
        nodes.phones[0].device.edit(|root| root.key("currency").set("EUR")).unwrap();
        nodes.sync(0, 0);
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            Model::new(seed, Edits::All).run(&mut nodes);
            assert_lww_ends_all_conflicts(&mut nodes);
        }))
        .err()
        .map(|_| seed)
    };
    assert_eq!(crate::in_parallel(seeds::range(300), 3, run), Vec::<u64>::new(), "the seeds that fail");
}

/// Returns a cluster and a device that have synced a document.
fn synced(document: &Value) -> (Cluster, Phone) {
    let (mut cluster, mut phone) = (Cluster::new(&[0; 3], 1), Phone::open(Memory::default(), 1));
    cluster.run(0, &format!("JSON.SET k $ {}", word(document)));
    phone.sync(&mut cluster, 0);
    (cluster, phone)
}

#[test]
fn edit_follows_a_move_on_the_other_side_of_a_netsplit_for_readers_and_devices() {
    let (mut cluster, mut phone) = synced(&json!({"todo": [{"id": 1, "tags": ["a", "b"]}], "done": []}));
    cluster.split(&[0]);
    cluster.run(0, r#"JSON.SET k $ {"todo":[],"done":[{"id":1,"tags":["a","b"]}]}"#);
    cluster.run(1, "JSON.SET k $.todo[0].n 1");
    cluster.run(1, "JSON.DEL k $.todo[0].tags[0]");
    heal(&mut cluster);
    let expected = json!({"todo": [], "done": [{"id": 1, "n": 1, "tags": ["b"]}]});
    assert_eq!([0, 1, 2].map(|node| value(&mut cluster, node)), [(); 3].map(|()| expected.clone()));
    for _ in 0..2 {
        phone.sync(&mut cluster, 2);
    }
    assert_eq!(phone.device.to_value(), expected);
}

#[test]
fn conflict_is_resolved_by_its_id_or_its_path_and_not_by_a_set_that_has_not_seen_it() {
    for (how, length) in [("RESTORE {id}", 2), ("DISMISS {id}", 1), ("PICK 2 PATH $.all", 2), ("LWW PATH $.all", 1)] {
        let (mut cluster, mut phone) = synced(&json!({"all": [{"n": "a"}, {"n": "b"}]}));
        phone.device.edit(|root| root.key("all").index(0)?.key("paid").set(true)).unwrap();
        cluster.run(0, "JSON.DEL k $.all[0]");
        phone.sync(&mut cluster, 0);
        cluster.run(0, r#"JSON.SET k $.all [{"n":"b"}]"#);
        cluster.run(0, "JSON.COMPACT k");
        let (id, path, values) = conflicts(&mut cluster, 1).remove(0);
        assert_eq!((text_of(&path), values), ("$.all".into(), vec![json!(null), json!({"n": "a", "paid": true})]));
        assert_eq!(cluster.run(0, &format!("DOT.RESOLVE k PICK 3 CONFLICT {id}")).reply, ["-ERR"]);
        assert_eq!(cluster.run(0, &format!("DOT.RESOLVE k {}", how.replace("{id}", &id))).reply, ["nil", "1"]);
        assert_eq!(cluster.run(0, &format!("DOT.RESOLVE k RESTORE {id}")).reply, ["-ERR"]);
        phone.sync(&mut cluster, 0);
        assert_eq!(
            (phone.device.to_value()["all"].as_array().map(Vec::len), phone.device.all_conflicts()),
            (Some(length), vec![])
        );
    }
}
