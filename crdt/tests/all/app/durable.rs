//! A durable replica survives restarts, crashes, copies and full disks, and notices damage.

use std::fs;
use std::io::BufRead as _;
use std::path::Path;
use std::process::{Command, Stdio};

use crdt::prelude::*;
use crdt::{Memory, OpenError, Options, State};

use crate::app::{Disk, TaskFields as _, Tasks, edit_at_random, options, replica};

type Cart = Durable<AwSet<String>>;

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// Opens the replica, adds an item, and syncs.
fn shop(path: &Path, item: &str, laptop: &mut Durable<AwSet<String>, Memory>) {
    let mut phone = Cart::open(path).unwrap();
    phone.edit(|cart| cart.add(item)).unwrap();
    sync(&mut phone, laptop).unwrap();
    assert_eq!(phone.state(), laptop.state());
}

#[test]
fn a_reinstall_a_restored_backup_and_a_copy_lose_nothing() {
    let (folder, mut laptop) = (tempfile::tempdir().unwrap(), replica(1));
    let [phone, backup] = ["phone", "backup"].map(|name| folder.path().join(name));
    shop(&phone, "milk", &mut laptop);
    fs::remove_dir_all(&phone).unwrap();
    shop(&phone, "eggs", &mut laptop);
    copy(&phone, &backup);
    shop(&phone, "salt", &mut laptop);
    copy(&backup, &phone);
    shop(&phone, "rice", &mut laptop);
    shop(&backup, "tea", &mut laptop);
    assert!(laptop.iter().eq(["eggs", "milk", "rice", "salt", "tea"]));
}

#[test]
#[cfg(unix)]
fn restarts_keep_one_actor_and_one_interval_of_dots() {
    let folder = tempfile::tempdir().unwrap();
    for start in 0..200 {
        Cart::open(folder.path()).unwrap().edit(|cart| cart.add(start.to_string())).unwrap();
    }
    let cart = Cart::open(folder.path()).unwrap();
    assert_eq!((cart.len(), cart.state().context().runs().count()), (200, 1));
    assert!(
        matches!(Cart::open(folder.path()), Err(OpenError::Io(why)) if why.kind() == std::io::ErrorKind::ResourceBusy)
    );
}

#[test]
fn a_missing_empty_or_foreign_file_and_another_type_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    Cart::open(folder.path()).unwrap().edit(|cart| cart.add("milk")).unwrap();
    assert!(matches!(Durable::<Text>::open(folder.path()), Err(OpenError::OtherType { .. })));
    for bytes in ["", "a shopping list that is longer than a header"] {
        fs::write(folder.path().join("replica"), bytes).unwrap();
        assert!(matches!(Cart::open(folder.path()), Err(OpenError::Damaged { offset: 0, .. })));
    }
    fs::remove_file(folder.path().join("replica")).unwrap();
    assert!(matches!(Cart::open(folder.path()), Err(OpenError::Io(_))));
}

/// Returns a log, and its length and state after each edit.
fn history() -> (Vec<u8>, Vec<(usize, State<Tasks>)>) {
    let (disk, mut random) = (Disk::default(), fastrand::Rng::with_seed(1));
    let mut tasks = disk.open::<Tasks>(1).unwrap();
    let mut step = |_| {
        tasks.edit(|tasks| tasks.at("pay").title().set("pay 100").and(edit_at_random(tasks, &mut random))).unwrap();
        (disk.bytes().len(), tasks.state().clone())
    };
    let states = (0..12).map(&mut step).collect();
    (disk.bytes(), states)
}

#[test]
#[ignore = "long: many steps"]
fn every_flipped_bit_is_an_error_and_salvage_keeps_the_earlier_edits() {
    let (log, states) = history();
    let saved = states[11].1.save();
    assert_eq!(State::load(&saved).as_ref(), Ok(&states[11].1));
    let flipped = |bytes: &[u8], bit: usize| {
        (0..).zip(bytes).map(|(at, byte)| byte ^ u8::from(at == bit / 8) << (bit % 8)).collect::<Vec<u8>>()
    };
    for bit in 0..log.len() * 8 {
        assert!(matches!(Disk::of(&flipped(&log, bit)).open::<Tasks>(2), Err(OpenError::Damaged { .. })), "bit {bit}");
    }
    assert!((0..saved.len() * 8).all(|bit| State::<Tasks>::load(&flipped(&saved, bit)).is_err()));
    let mut salvaging = options(2);
    salvaging.salvages = true;
    let salvaged = Durable::<Tasks, _>::open_with(Disk::of(&flipped(&log, states[5].0 * 8 + 99)), salvaging).unwrap();
    assert_eq!((salvaged.state(), salvaged.dropped_bytes()), (&states[5].1, log.len() - states[5].0));
}

#[test]
fn torn_write_keeps_the_earlier_edits_and_starts_a_new_actor() {
    let (log, states) = history();
    for cut in states[0].0..log.len() {
        let (len, state) = states.iter().rfind(|(len, _)| *len <= cut).unwrap();
        let end = states.iter().find(|(len, _)| *len > cut).unwrap().0;
        // A power loss can also leave the file's new length, with sectors that were never written.
        let blank = (cut == *len || cut % 512 == 0).then(|| [&log[..cut], &vec![0; end - cut]].concat());
        for torn in blank.into_iter().chain([log[..cut].to_vec()]) {
            let disk = Disk::of(&torn);
            let mut tasks = disk.open::<Tasks>(2).unwrap();
            assert_eq!((tasks.state(), *tasks.actor() == ActorId(2_000)), (state, torn.len() > *len), "cut at {cut}");
            tasks.edit(|tasks| tasks.at("later").likes().add(1)).unwrap();
            assert_eq!(disk.open::<Tasks>(3).unwrap().state(), tasks.state());
        }
    }
}

#[test]
fn an_edit_that_cannot_be_stored_or_that_the_app_refuses_changes_nothing() {
    let disk = Disk::default();
    let (mut note, mut peer) = (disk.open::<Text>(1).unwrap(), replica::<Text>(2));
    note.edit(|note| note.push("a")).unwrap();
    peer.edit(|note| note.push("p")).unwrap();
    *disk.room.lock().unwrap() = Some(20);
    assert!(note.edit(|note| note.push("lost")).is_err() && note.undo().is_err());
    assert_eq!(note.to_string(), "a");
    assert!(sync(&mut note, &mut peer).is_err());
    *disk.room.lock().unwrap() = None;
    let refused: Result<(), Box<dyn std::error::Error>> = note.try_edit(|note| {
        note.push("refused")?;
        Err("too long".into())
    });
    assert_eq!(refused.unwrap_err().to_string(), "too long");
    note.edit(|note| note.insert(1, "b")).unwrap();
    sync(&mut note, &mut peer).unwrap();
    assert_eq!((disk.open::<Text>(3).unwrap().to_string(), peer.to_string()), ("abp".into(), "abp".into()));
    assert_eq!(note.state().context().runs().count(), 2, "failed edits leave no gap");
}

#[test]
fn the_log_stays_small_under_overwrites() {
    let disk = Disk::default();
    let mut register = disk.open::<LwwRegister<u64>>(1).unwrap();
    (0..20_000_u64).for_each(|number| register.edit(|it| it.set(number)).unwrap());
    assert!(disk.bytes().len() < 400_000, "{}", disk.bytes().len());
    assert_eq!(disk.open::<LwwRegister<u64>>(2).unwrap().value(), Some(&19_999));
}

#[test]
fn the_later_write_by_the_hosts_clock_wins() {
    let at = |ms: u64, actor: u64| {
        Durable::<LwwRegister<String>, _>::open_with(
            Memory::default(),
            Options::new(move || ms, move || Ok(ActorId(actor))),
        )
    };
    let (mut early, mut late) = (at(1_000, 9).unwrap(), at(2_000, 1).unwrap());
    (0..5).for_each(|_| early.edit(|it| it.set("earlier")).unwrap());
    late.edit(|it| it.set("later")).unwrap();
    sync(&mut early, &mut late).unwrap();
    assert_eq!(early.value().unwrap(), "later");
}

/// The test runs itself as the process to kill, which prints each count once it is stored.
#[test]
#[ignore = "long: many steps"]
fn a_killed_process_loses_no_edit_that_returned() {
    if let Some(path) = std::env::var_os("COUNT_IN") {
        let mut counter = Durable::<Counter>::open(path).unwrap();
        loop {
            counter.edit(|it| it.add(1)).unwrap();
            eprintln!("{}", counter.value());
        }
    }
    let (folder, mut peer) = (tempfile::tempdir().unwrap(), replica::<Counter>(1));
    for lines in (0..10).map(|round| round * 37) {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--nocapture", "--ignored", "a_killed_process"]).env("COUNT_IN", folder.path());
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut printed = std::io::BufReader::new(child.stderr.take().unwrap()).lines();
        let stored: i64 = printed.nth(lines).unwrap().unwrap().parse().unwrap();
        child.kill().and_then(|()| child.wait()).unwrap();
        let mut counter = Durable::<Counter>::open(folder.path()).unwrap();
        sync(&mut counter, &mut peer).unwrap();
        assert!(counter.value() >= stored && counter.state() == peer.state());
    }
}
