//! The storage in SQLite.

use causal::ReplicatedMap;
use causal::map::{Error, Sqlite};
use rusqlite::Connection;

use super::key;

type Shared<'c> = ReplicatedMap<String, String, Sqlite<&'c Connection>>;

fn open<'c>(database: &'c Connection, table: &str) -> Shared<'c> {
    Shared::open_in(Sqlite::new(database, table).unwrap(), "notes").unwrap()
}

#[test]
fn full_database_fails_a_transaction_or_a_sync_as_a_whole_and_the_map_goes_on() {
    let [source, database] = [(); 2].map(|()| Connection::open_in_memory().unwrap());
    let (mut other, mut map) = (open(&source, "map"), open(&database, "map"));
    let fill =
        |map: &mut Shared<'_>| map.transaction(|map| (0..60).try_for_each(|at| map.put(key(at), "x".repeat(30_000))));
    fill(&mut other).unwrap();
    database.pragma_update(None, "max_page_count", 350).unwrap();
    for outcome in [fill(&mut map), map.pull(|request| other.answer(request))] {
        assert_eq!(outcome.unwrap_err().to_string(), "database or disk is full");
    }
    assert_eq!(map.iter().count(), 0);
    database.pragma_update(None, "max_page_count", 10_000).unwrap();
    map.pull(|request| other.answer(request)).unwrap();
    assert_eq!(map.iter().count(), 60);
    map.verify().unwrap();
}

#[test]
fn writes_within_a_transaction_of_the_app_are_part_of_it() {
    let database = Connection::open_in_memory().unwrap();
    let (mut map, mut other) = (open(&database, "a \"map\""), open(&database, "other"));
    map.put(key(0), "kept".into()).unwrap();
    let transaction = database.unchecked_transaction().unwrap();
    map.put(key(1), "undone".into()).unwrap();
    _ = map.transaction(|map| map.remove(key(1)).and(Err::<(), _>(Error::Aborted)));
    assert_eq!(map.iter().count(), 2);
    transaction.rollback().unwrap();
    other.pull(|request| map.answer(request)).unwrap();
    assert_eq!(other.iter().count(), 1);
}

#[test]
fn transaction_that_sqlite_has_ended_writes_nothing_more() {
    let database = Connection::open_in_memory().unwrap();
    let mut map = open(&database, "map");
    let outcome = map.transaction(|map| {
        database.execute_batch("ROLLBACK").unwrap();
        map.put(key(0), "alone".into())
    });
    assert!(outcome.is_err() && map.iter().count() == 0);
}

#[test]
fn two_connections_write_and_answer_on_one_file() {
    let home = tempfile::tempdir().unwrap();
    let start = || {
        let storage = Sqlite::open(home.path().join("map")).unwrap();
        storage.connection().pragma_update(None, "synchronous", "off").unwrap();
        ReplicatedMap::<String, usize, _>::open_in(storage, "sums").unwrap()
    };
    let reader = start();
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut map = start();
                for _ in 0..20 {
                    let increment = map.transaction(|map| {
                        let sum = map.get("a")?.iter().sum::<usize>() + 1;
                        map.put("a".into(), sum)?;
                        map.put("b".into(), sum)
                    });
                    increment.unwrap();
                }
            });
        }
        let mut other = ReplicatedMap::<String, usize, _>::open_in(Sqlite::open(":memory:").unwrap(), "sums").unwrap();
        for _ in 0..20 {
            other.pull(|request| reader.answer(request)).unwrap();
            assert_eq!(other.get("a").unwrap(), other.get("b").unwrap());
        }
    });
    assert_eq!(reader.get("a").unwrap(), [40]);
}
