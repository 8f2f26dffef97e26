//! Jobs and removal by prefix change how work on a large key is done, and never its result.

use replica::{Answer, ByteString, CellId, CellKind, Operation, Quorum, Read, Request, Settings, Write};

use super::support::{Nodes, request};

fn write(key: &str, write: Write) -> Request {
    Request { quorum: Quorum::of(1), ..request(key, Operation::Write(write)) }
}

fn members(numbers: std::ops::Range<u32>) -> Vec<ByteString> {
    numbers.map(|number| number.to_string().as_str().into()).collect()
}

fn random_write(random: &mut fastrand::Rng) -> Request {
    let (from, field) = (random.u32(..6), CellId::field([random.u8(..3)]));
    match random.u8(..20) {
        0..5 => write("set", Write::Add(members(from..from + 3))),
        5..7 => write("set", Write::Remove(CellKind::Member, members(from..from + 2))),
        7..10 => write("hash", Write::Put(CellKind::Field, vec![(ByteString(vec![random.u8(..3)]), "1".into())])),
        10 => write("hash", Write::Increment(field, 1)),
        11..13 => write(["set", "hash", "text"][random.usize(..3)], Write::Set(b"text".to_vec())),
        13..19 => write(["set", "hash"][random.usize(..2)], Write::RemoveKey),
        _ => write("", Write::Clear),
    }
}

/// Netsplits make writes concurrent with removals, and let removals arrive before what they remove.
#[test]
fn deleting_a_large_key_with_one_storage_range_delete_equals_deleting_each_element() {
    const SIDES: [&[usize]; 6] = [&[0, 1, 2], &[0, 1], &[1, 2], &[0, 2], &[0], &[2]];
    let mut removed_prefixes = 0;
    for seed in seeds::range(100) {
        let mut random = fastrand::Rng::with_seed(seed);
        let new = || Nodes::new(3, Settings { verify_every_ms: 500, ..Settings::default() });
        let (mut both, mut up) = ([new(), new().with_prefix_removal()], SIDES[0]);
        for step in 0..60 {
            match random.u8(..10) {
                0 | 1 => {
                    up = SIDES[random.usize(..SIDES.len())];
                    both.iter_mut().for_each(|nodes| nodes.up(up));
                }
                2 => both.iter_mut().for_each(|nodes| nodes.pass_time(25)),
                _ => {
                    let (at, request) = (up[random.usize(..up.len())], random_write(&mut random));
                    // A removal by prefix costs an empty sweep, which advances the hybrid clock within its millisecond.
                    both.iter_mut().for_each(|nodes| nodes.sleep(1));
                    let [plain, by_prefix] = both.each_mut().map(|nodes| nodes.send(at, request.clone()));
                    assert_eq!(plain, by_prefix, "seed {seed}, step {step}: {request:?}");
                }
            }
            (0..3).for_each(|at| assert_eq!(both[0].contents(at), both[1].contents(at), "seed {seed}, step {step}"));
        }
        both[1].up(SIDES[0]);
        both[1].pass_time(100);
        assert_eq!(both[1].alarms(), Vec::<String>::new(), "seed {seed}");
        removed_prefixes += both[1].removed_prefix_count;
    }
    if seeds::are_full() {
        assert!(removed_prefixes > 300, "only {removed_prefixes} removals were by prefix");
    }
}

/// Returns a node with a job that adds a hundred members.
fn with_a_job() -> Nodes {
    let mut nodes = Nodes::new(1, Settings { job_records: Some(20), ..Settings::default() });
    assert_eq!(nodes.send(0, write("set", Write::Add(members(0..100)))), []);
    nodes
}

fn changed(answers: Vec<(replica::RequestId, Answer)>) -> Vec<u64> {
    let of = |(_, answer)| match answer {
        Answer::Written(written) => written.changed,
        other => panic!("{other:?}"),
    };
    answers.into_iter().map(of).collect()
}

#[test]
fn large_write_running_in_the_background_queues_later_writes_but_not_a_read_of_another_key() {
    let mut nodes = with_a_job();
    let result = nodes.run_job(0).unwrap();
    assert_eq!(nodes.send(0, write("set", Write::Remove(CellKind::Member, members(98..103)))), []);
    assert_eq!(nodes.send(0, write("set", Write::Add(members(97..100)))), []);
    let get = request("other", Operation::Read(Read::Cells(vec![CellId::value()])));
    assert!(nodes.read_alone(0, &get).is_none() && nodes.read_ahead(0, &get).is_some());
    assert!(nodes.contents(0).cells.is_empty());
    assert_eq!(changed(nodes.answers_to(|nodes| assert!(nodes.finish_job(0, result)))), [100, 2, 2]);
    assert_eq!(nodes.contents(0).cells.len(), 100);
}

#[test]
fn large_write_running_in_the_background_is_redone_and_applied_once_if_the_incarnation_changes() {
    let mut nodes = with_a_job();
    let result = nodes.run_job(0).unwrap();
    nodes.restart(0);
    assert_eq!(changed(nodes.answers_to(|nodes| assert!(!nodes.finish_job(0, result)))), [100]);
    let cells = nodes.contents(0).cells;
    assert_eq!(cells.len(), 100);
    assert!(cells.values().flat_map(|cell| cell.live.dots()).all(|dot| dot.actor.incarnation.0 == 2));
}
