//! The bytes of logs, saved states, patches, cursors and the sync protocol are those of `format/app-vectors.txt`, and still
//! read. `DOTTED_WRITE_FORMAT=1` writes the file; an existing line never changes.

use crdt::prelude::*;
use crdt::{Patch, State};

use crate::app::{Disk, TaskFields as _, Tasks, replica};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/format/app-vectors.txt");

fn stored(name: &str) -> Vec<u8> {
    let lines = std::fs::read_to_string(FILE).unwrap();
    let hex = lines.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap();
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

#[test]
fn app_formats_match_the_stored_vectors_and_still_decode() {
    let disk = Disk::default();
    let (mut tasks, mut peer) = (disk.open::<Tasks>(1).unwrap(), replica::<Tasks>(2));
    tasks
        .edit(|it| it.at("t").title().set("milk").and(it.at("t").notes().push("é")).and(it.at("t").likes().add(2)))
        .unwrap();
    let mut json = replica::<Json>(3);
    json.edit(|doc| {
        doc.set(serde_json::json!({"a": [null, true, -1, u64::MAX, 0.5, "s"]})).and(doc.key("t").set_text("x"))
    })
    .unwrap();
    let mut session = SyncSession::new();
    session.receive(&mut tasks, &SyncSession::new().poll(&mut peer).unwrap()).unwrap();
    // Its array and its text have one atom each, which no edit writes any more.
    let released_json = State::<Json>::from_bytes(&stored("json")).unwrap();
    assert_eq!(released_json.to_value(), json.to_value());
    let now = [
        ("log", disk.bytes()),
        ("saved", tasks.state().save()),
        ("patch", tasks.state().patch(&peer.state().digest()).to_bytes()),
        ("stream", session.poll(&mut tasks).unwrap()),
        ("cursor", tasks.get("t").unwrap().notes.cursor(1, Bias::Left).unwrap().to_bytes()),
        ("json", released_json.to_bytes()),
        ("json-with-creations", json.state().to_bytes()),
    ];
    let line = |(name, bytes): &(&str, Vec<u8>)| format!("{name} {}\n", PathSegment::Bytes(bytes.clone()));
    let text: String = now.iter().map(line).collect();
    if std::env::var_os("DOTTED_WRITE_FORMAT").is_some() {
        std::fs::write(FILE, &text).unwrap();
    }
    assert_eq!(std::fs::read_to_string(FILE).unwrap(), text);
    assert_eq!(
        [Disk::of(&now[0].1).open::<Tasks>(4).unwrap().state(), &State::load(&now[1].1).unwrap()],
        [tasks.state(); 2]
    );
    assert!(Patch::<Tasks>::from_bytes(&now[2].1).is_ok());
    SyncSession::new().receive(&mut peer, &now[3].1).unwrap();
    assert_eq!(peer.state(), tasks.state());
}
