//! Measures the peer libraries for the sequence and text targets. The `targets` benchmark runs it as a child process:
//!
//! ```text
//! peers trace                    the trace: "at deleted inserted" for each edit, ended by a zero byte
//! peers seq-insert NAME ROUNDS   nanoseconds per insertion, a line for each round
//! peers text-edit NAME ROUNDS    nanoseconds per edit, bytes of the file, microseconds to load it; a line for each round
//! peers tree-move loro ROUNDS    nanoseconds per move in a tree with a subscriber, a line for each round
//! peers map NAME ROWS            microseconds per put, to open, for a first sync and for one of a row; bytes of the last
//! ```
//!
//! The trace is from the automerge paper (Kleppmann, Beresford 2017): 259,778 single-character edits by one author,
//! leaving 104,852 characters. No crate exports it, so it is read from the benchmark files of `loro-internal`, a
//! dependency of `loro`.

mod maps;

use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use automerge::{AutoCommit, ObjType, ROOT, ReadDoc, transaction::Transactable};
use diamond_types::list::{ListCRDT, encoding::ENCODE_FULL};
use flate2::read::GzDecoder;
use loro::{ExportMode, LoroDoc, LoroText, TreeID, TreeParentId};
use yrs::updates::decoder::Decode;
use yrs::{Array, Doc, GetString, ReadTxn, StateVector, Text as _, Transact, Update};

const SEQ_INSERTS: usize = 20_000;
const TREE_NODES: usize = 100_000;
const TREE_MOVES: usize = 1_000;
const TREE_WARM_UP: usize = 200;

/// Position, characters deleted there, then text inserted there.
struct Edit {
    at: usize,
    deleted: usize,
    inserted: String,
}

struct TextRun {
    edit: Duration,
    /// Decoding the file and reading the whole text out of it.
    load: Duration,
    bytes: usize,
    text: String,
}

/// The folder of the sources of `loro-internal`.
fn loro_internal() -> PathBuf {
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
    let args = ["metadata", "--format-version=1", "--filter-platform=host-tuple", "--manifest-path", manifest];
    let out = Command::new(env!("CARGO")).args(args).output().expect("cargo metadata runs");
    let metadata: serde_json::Value = serde_json::from_slice(&out.stdout).expect("cargo metadata prints JSON");
    let packages = metadata["packages"].as_array().expect("a list of packages");
    let package = packages.iter().find(|package| package["name"] == "loro-internal").expect("loro depends on it");
    PathBuf::from(package["manifest_path"].as_str().expect("a path")).with_file_name("")
}

fn trace() -> (Vec<Edit>, String) {
    let file = File::open(loro_internal().join("benches/automerge-paper.json.gz")).expect("the trace is shipped");
    let trace: serde_json::Value = serde_json::from_reader(BufReader::new(GzDecoder::new(file))).expect("JSON");
    let patches = trace["txns"].as_array().into_iter().flatten().flat_map(|txn| txn["patches"].as_array());
    let number = |value: &serde_json::Value| value.as_u64().expect("a number") as usize;
    let edit = |patch: &serde_json::Value| Edit {
        at: number(&patch[0]),
        deleted: number(&patch[1]),
        inserted: patch[2].as_str().expect("a text").to_owned(),
    };
    let end = trace["endContent"].as_str().expect("a text").to_owned();
    (patches.flatten().map(edit).collect(), end)
}

/// Where to insert into a list of 0, 1, 2... elements, by xorshift64.
fn positions(count: usize) -> Vec<usize> {
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    (0..count).map(|len| (next() % (len as u64 + 1)) as usize).collect()
}

fn timed<T>(work: impl FnOnce() -> T) -> (Duration, T) {
    let start = Instant::now();
    let result = work();
    (start.elapsed(), result)
}

fn loro_seq_insert(positions: &[usize]) -> Duration {
    let doc = LoroDoc::new();
    let list = doc.get_list("list");
    let (time, ()) = timed(|| {
        for (value, &at) in positions.iter().enumerate() {
            list.insert(at, value as i64).expect("an index within the list");
        }
        doc.commit();
    });
    assert_eq!(list.len(), positions.len());
    time
}

fn automerge_seq_insert(positions: &[usize]) -> Duration {
    let mut doc = AutoCommit::new();
    let list = doc.put_object(ROOT, "list", ObjType::List).expect("a new list");
    doc.commit();
    let (time, ()) = timed(|| {
        for (value, &at) in positions.iter().enumerate() {
            doc.insert(&list, at, value as i64).expect("an index within the list");
        }
        doc.commit();
    });
    assert_eq!(doc.length(&list), positions.len());
    time
}

fn yrs_seq_insert(positions: &[usize]) -> Duration {
    let doc = Doc::new();
    let list = doc.get_or_insert_array("list");
    let (time, ()) = timed(|| {
        let mut txn = doc.transact_mut();
        for (value, &at) in positions.iter().enumerate() {
            list.insert(&mut txn, at as u32, value as i64);
        }
    });
    assert_eq!(list.len(&doc.transact()) as usize, positions.len());
    time
}

/// Commits once at the end, or makes an update for each edit as an editor does.
fn loro_text_edit<const MAKES_UPDATES: bool>(edits: &[Edit]) -> TextRun {
    let doc = LoroDoc::new();
    let _updates = MAKES_UPDATES.then(|| doc.subscribe_local_update(Box::new(|update| !update.is_empty())));
    let text = doc.get_text("text");
    let (edit, ()) = timed(|| {
        for Edit { at, deleted, inserted } in edits {
            if *deleted > 0 {
                text.delete(*at, *deleted).expect("a range within the text");
            }
            if !inserted.is_empty() {
                text.insert(*at, inserted).expect("an index within the text");
            }
            if MAKES_UPDATES {
                doc.commit();
            }
        }
        doc.commit();
    });
    let file = doc.export(ExportMode::Snapshot).expect("a snapshot");
    let (load, text) = timed(|| {
        let doc = LoroDoc::from_snapshot(&file).expect("the snapshot just made");
        doc.get_text("text").to_string()
    });
    TextRun { edit, load, bytes: file.len(), text }
}

fn automerge_text_edit(edits: &[Edit]) -> TextRun {
    let mut doc = AutoCommit::new();
    let text = doc.put_object(ROOT, "text", ObjType::Text).expect("a new text");
    doc.commit();
    let (edit, ()) = timed(|| {
        for Edit { at, deleted, inserted } in edits {
            doc.splice_text(&text, *at, *deleted as isize, inserted).expect("a range within the text");
        }
        doc.commit();
    });
    let file = doc.save();
    let (load, text) = timed(|| {
        let doc = AutoCommit::load(&file).expect("the file just made");
        doc.text(&text).expect("the text")
    });
    TextRun { edit, load, bytes: file.len(), text }
}

/// Uses one transaction per edit, because yrs takes minutes with a single transaction.
fn yrs_text_edit(edits: &[Edit]) -> TextRun {
    let doc = Doc::new();
    let text = doc.get_or_insert_text("text");
    let (edit, ()) = timed(|| {
        for Edit { at, deleted, inserted } in edits {
            let mut txn = doc.transact_mut();
            if *deleted > 0 {
                text.remove_range(&mut txn, *at as u32, *deleted as u32);
            }
            if !inserted.is_empty() {
                text.insert(&mut txn, *at as u32, inserted);
            }
        }
    });
    let file = doc.transact().encode_state_as_update_v2(&StateVector::default());
    let (load, text) = timed(|| {
        let doc = Doc::new();
        let text = doc.get_or_insert_text("text");
        let mut txn = doc.transact_mut();
        txn.apply_update(Update::decode_v2(&file).expect("the update just made")).expect("nothing missing");
        text.get_string(&txn)
    });
    TextRun { edit, load, bytes: file.len(), text }
}

/// diamond-types has no commits: every operation stands alone.
fn diamond_text_edit(edits: &[Edit]) -> TextRun {
    let mut doc = ListCRDT::new();
    let agent = doc.get_or_create_agent_id("user");
    let (edit, ()) = timed(|| {
        for Edit { at, deleted, inserted } in edits {
            if *deleted > 0 {
                doc.delete_without_content(agent, *at..*at + *deleted);
            }
            if !inserted.is_empty() {
                doc.insert(agent, *at, inserted);
            }
        }
    });
    let file = doc.oplog.encode(ENCODE_FULL);
    let (load, text) = timed(|| {
        let doc = ListCRDT::load_from(&file).expect("the file just made");
        doc.branch.content().to_string()
    });
    TextRun { edit, load, bytes: file.len(), text }
}

/// Moves leaves to the top level. Each inner node has ten children.
fn loro_tree_move() -> Duration {
    let doc = LoroDoc::new();
    let tree = doc.get_tree("tree");
    tree.enable_fractional_index(0);
    let mut nodes = Vec::<TreeID>::new();
    for index in 0..TREE_NODES {
        let node = tree.create((index / 10).checked_sub(1).map(|parent| nodes[parent])).expect("the parent exists");
        let text = tree.get_meta(node).and_then(|meta| meta.insert_container("text", LoroText::new()));
        text.and_then(|text| text.insert(0, "line")).expect("the node exists");
        nodes.push(node);
    }
    doc.commit();
    let (sender, events) = mpsc::channel();
    let _subscription = doc.subscribe_root(Arc::new(move |event| _ = sender.send(event.events.len())));
    let move_all = |nodes: &[TreeID]| {
        for node in nodes {
            tree.mov_to(*node, TreeParentId::Root, 0).expect("the node exists");
            doc.commit();
            assert_eq!(events.try_iter().count(), 1);
        }
    };
    move_all(&nodes[TREE_NODES - TREE_MOVES - TREE_WARM_UP..TREE_NODES - TREE_MOVES]);
    timed(|| move_all(&nodes[TREE_NODES - TREE_MOVES..])).0
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let names: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let rounds = || names[2].parse().expect("a number of rounds");
    match names[..] {
        ["trace"] => {
            for Edit { at, deleted, inserted } in trace().0 {
                print!("{at} {deleted} {inserted}\0"); // some insert a line's end
            }
        }
        ["seq-insert", name, _] => {
            let insert = match name {
                "loro" => loro_seq_insert,
                "automerge" => automerge_seq_insert,
                _ => yrs_seq_insert,
            };
            for _ in 0..rounds() {
                println!("{}", insert(&positions(SEQ_INSERTS)).as_nanos() as f64 / SEQ_INSERTS as f64);
            }
        }
        ["text-edit", name, _] => {
            let edit = match name {
                "diamond-types" => diamond_text_edit,
                "loro" => loro_text_edit::<false>,
                "loro-updates" => loro_text_edit::<true>,
                "automerge" => automerge_text_edit,
                _ => yrs_text_edit,
            };
            let (edits, end) = trace();
            for _ in 0..rounds() {
                let run = edit(&edits);
                assert_eq!(run.text, end, "unexpected final text");
                let each = run.edit.as_nanos() as f64 / edits.len() as f64;
                println!("{each} {} {}", run.bytes, run.load.as_nanos() as f64 / 1_000.0);
            }
        }
        ["tree-move", "loro", _] => {
            for _ in 0..rounds() {
                println!("{}", loro_tree_move().as_nanos() as f64 / TREE_MOVES as f64);
            }
        }
        ["map", name, rows] => {
            let rows = rows.parse().expect("a number of rows");
            let measure = if name == "loro" { maps::loro } else { maps::automerge };
            // The first run warms up.
            measure(rows);
            let run = measure(rows);
            let times = [run.puts / rows as u32, run.open, run.first_sync, run.row_sync];
            println!("{} {}", times.map(|time| (time.as_secs_f64() * 1e6).to_string()).join(" "), run.row_sync_bytes);
        }
        _ => panic!("usage: peers trace | peers seq-insert|text-edit|tree-move NAME ROUNDS | peers map NAME ROWS"),
    }
}
