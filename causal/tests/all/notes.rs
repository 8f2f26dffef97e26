//! The example `notes`, as its readers run it: each command is a process, and each device an SQLite file.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use std::path::PathBuf;
use std::process::Command;

struct World(tempfile::TempDir);

impl World {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// What the device says, errors included.
    fn notes(&self, device: &str, arguments: &[&str]) -> String {
        let tests = std::env::current_exe().unwrap();
        let example = tests.ancestors().map(|directory| directory.join("examples/notes")).find(|it| it.exists());
        let example = example.expect("first: cargo build -p causal --all-features --example notes");
        let run = Command::new(example).current_dir(self.0.path()).arg(device).args(arguments).output().unwrap();
        String::from_utf8([run.stdout, run.stderr].concat()).unwrap()
    }

    fn copy(&self, from: &str, to: &str) {
        std::fs::copy(self.path(from), self.path(to)).unwrap();
    }
}

#[test]
fn readme_session_produces_the_documented_output() {
    let world = World::new();
    world.notes("phone", &["write", "shopping", "milk"]);
    world.notes("laptop", &["write", "shopping", "bread"]);
    world.notes("phone", &["sync", "stick"]);
    world.notes("laptop", &["sync", "stick"]);
    world.notes("phone", &["sync", "stick"]);
    let both = world.notes("phone", &["show"]);
    assert_eq!(both, world.notes("laptop", &["show"]));
    let mut lines: Vec<&str> = both.lines().collect();
    lines[1..].sort_unstable();
    assert_eq!(lines, ["shopping", "  bread", "  milk"]);

    world.notes("phone", &["write", "shopping", "milk and bread"]);
    world.notes("phone", &["sync", "laptop"]);
    assert_eq!(world.notes("phone", &["show"]), "shopping\n  milk and bread\n");
    assert_eq!(world.notes("laptop", &["show"]), "shopping\n  milk and bread\n");
}

#[test]
fn syncing_a_stale_state_does_not_revive_a_removed_note() {
    let world = World::new();
    world.notes("phone", &["write", "a", "1"]);
    world.notes("phone", &["sync", "stick"]);
    world.notes("laptop", &["sync", "stick"]);
    world.notes("laptop", &["sync", "old"]);
    world.notes("laptop", &["remove", "a"]);
    world.notes("phone", &["write", "b", "2"]);
    world.notes("laptop", &["sync", "stick"]);
    world.notes("phone", &["sync", "stick"]);
    world.notes("phone", &["sync", "old"]);
    assert_eq!(world.notes("phone", &["show"]), "b\n  2\n");
}

#[test]
fn a_device_restored_from_a_copy_loses_nothing_whether_it_syncs_or_writes_first() {
    for syncs_first in [true, false] {
        let world = World::new();
        world.notes("phone", &["write", "a", "1"]);
        world.copy("phone", "backup");
        world.notes("phone", &["write", "b", "2"]);
        world.notes("phone", &["write", "c", "3"]);
        world.notes("phone", &["sync", "stick"]);
        world.notes("laptop", &["sync", "stick"]);
        world.copy("backup", "phone");
        if syncs_first {
            world.notes("phone", &["sync", "stick"]);
        }
        world.notes("phone", &["write", "d", "4"]);
        world.notes("phone", &["sync", "stick"]);
        world.notes("laptop", &["sync", "stick"]);
        assert_eq!(world.notes("laptop", &["show"]), "a\n  1\nb\n  2\nc\n  3\nd\n  4\n");
        assert_eq!(world.notes("phone", &["show"]), world.notes("laptop", &["show"]));
    }
}

#[test]
fn copied_device_writes_as_a_separate_actor() {
    let world = World::new();
    world.notes("phone", &["write", "a", "1"]);
    world.copy("phone", "clone");
    world.notes("phone", &["write", "a", "2"]);
    world.notes("clone", &["write", "a", "3"]);
    world.notes("clone", &["write", "b", "4"]);
    world.notes("clone", &["sync", "stick"]);
    world.notes("phone", &["sync", "stick"]);
    let shown = world.notes("phone", &["show"]);
    let mut lines: Vec<&str> = shown.lines().collect();
    lines[1..3].sort_unstable();
    assert_eq!(lines, ["a", "  2", "  3", "b", "  4"]);
}

#[test]
fn concurrent_commands_on_one_device_lose_no_write() {
    let world = World::new();
    std::thread::scope(|scope| {
        for n in 0..8 {
            let world = &world;
            scope.spawn(move || world.notes("phone", &["write", &format!("title {n}"), "x"]));
        }
    });
    assert_eq!(world.notes("phone", &["show"]).lines().count(), 16);
}

/// The example of 0.6.0 has made the files. After a sync, the phone has removed "old" and the laptop has written "new".
#[test]
fn files_of_0_6_0_open_and_sync_on() {
    let world = World::new();
    std::fs::write(world.path("phone"), include_bytes!("../stores/0.6.0/phone.sqlite")).unwrap();
    std::fs::write(world.path("laptop"), include_bytes!("../stores/0.6.0/laptop.sqlite")).unwrap();
    assert_eq!(world.notes("laptop", &["show"]), "kept\n  1\nnew\n  3\nold\n  2\n");
    assert_eq!(world.notes("phone", &["sync", "laptop"]), "");
    assert_eq!([world.notes("phone", &["show"]), world.notes("laptop", &["show"])], ["kept\n  1\nnew\n  3\n"; 2]);
}

#[test]
fn damaged_files_and_wrong_commands_are_reported() {
    let world = World::new();
    assert!(world.notes("phone", &["wirte", "a", "1"]).contains("no such command: wirte a 1"));
    world.notes("phone", &["write", "a", "1"]);
    assert!(world.notes("phone", &["sync", "./phone"]).is_empty());
    std::fs::write(world.path("stick"), "a text file, and no database").unwrap();
    assert!(world.notes("phone", &["sync", "stick"]).starts_with("notes: stick: file is not a database"));
    let database = rusqlite::Connection::open(world.path("phone")).unwrap();
    database.execute("DELETE FROM replicated_map WHERE id = ?1", [b"ra"]).unwrap();
    assert!(world.notes("phone", &["sync", "new"]).starts_with("notes: the storage has lost or changed the row \"a\""));
}
