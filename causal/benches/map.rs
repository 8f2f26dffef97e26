//! Measures `ReplicatedMap` on SQLite. Run `cargo bench -p causal --features sqlite --bench map`.
//!
//! With `PEERS` naming the program of `benches/peers`, it also runs Automerge and Loro. It reads its memory, CPU time and writes from Linux's `/proc`.

use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::time::Instant;
use std::{env, fs};

use causal::ReplicatedMap;
use causal::map::Sqlite;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;
type Map = ReplicatedMap<String, String, Sqlite>;

/// A key of 16 bytes in no order, and a value of 80.
fn row(number: usize) -> (String, String) {
    let key = format!("{:016x}", (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let value = key.repeat(5);
    (key, value)
}

fn open(path: &Path) -> Outcome<Map> {
    Ok(Map::open_in(Sqlite::open(path)?, "rows")?)
}

fn micros<T>(work: impl FnOnce() -> Outcome<T>) -> Outcome<(f64, T)> {
    let start = Instant::now();
    let result = work()?;
    Ok((start.elapsed().as_secs_f64() * 1e6, result))
}

fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples[samples.len() / 2]
}

/// Returns the microseconds of a sync, and the bytes of its messages.
fn pull(map: &mut Map, other: &Map) -> Outcome<(f64, usize)> {
    let mut bytes = 0;
    let (time, ()) = micros(|| {
        map.pull(|request| {
            let answer = other.answer(request)?;
            bytes += request.len() + answer.len();
            Ok(answer)
        })
    })?;
    Ok((time, bytes))
}

/// Returns the number after a name in a file of this thread in `/proc`, or NaN.
fn counter(file: &str, name: &str) -> f64 {
    let text = fs::read_to_string(format!("/proc/thread-self/{file}")).unwrap_or_default();
    text.split_once(name).and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok()).unwrap_or(f64::NAN)
}

/// Microseconds, microseconds of CPU time, and pages written.
#[derive(Clone, Copy, Default)]
struct Cost([f64; 3]);

impl Cost {
    fn add(&mut self, work: impl FnOnce() -> Outcome) -> Outcome {
        let read = || (counter("schedstat", "") / 1e3, counter("io", "wchar:") / 4096.0);
        let before = read();
        let (time, ()) = micros(work)?;
        let after = read();
        self.0 = [self.0[0] + time, self.0[1] + after.0 - before.0, self.0[2] + after.1 - before.1];
        Ok(())
    }

    fn print(self, name: &str, count: usize, insert: Self) {
        let [time, cpu, pages] =
            [0, 1, 2].map(|at| format!("{:.1} ({:.2} times)", self.0[at] / count as f64, self.0[at] / insert.0[at]));
        println!("    {name}: µs {time}, µs of CPU {cpu}, pages {pages}");
    }
}

/// Compares a put with an `INSERT` into a table of as many rows in the same database, in alternating rounds.
///
/// A round settles the map's journal and ends with a checkpoint, and 128 rounds also fill its log. So each kind pays for what it defers.
fn puts(map: &mut Map, rows: usize, added: &mut usize, rounds: usize, settings: &str) -> Outcome {
    const ROUND: usize = 512;
    map.storage().connection().execute_batch(settings)?;
    let checkpoint = |map: &Map| Ok(map.storage().connection().query_row("PRAGMA wal_checkpoint", [], |_| Ok(()))?);
    let [mut inserts, mut puts, mut overwrites] = [Cost::default(); 3];
    for _ in 0..rounds {
        let numbers = *added..*added + ROUND;
        *added = numbers.end;
        inserts.add(|| {
            let mut insert = map.storage().connection().prepare_cached("INSERT INTO plain VALUES (?1, ?2)")?;
            numbers.clone().try_for_each(|new| insert.execute(row(rows + new)).map(drop))?;
            checkpoint(map)
        })?;
        for (cost, is_new) in [(&mut puts, true), (&mut overwrites, false)] {
            cost.add(|| {
                for new in numbers.clone() {
                    let (key, value) = row(if is_new { rows + new } else { new * 7_919 % rows });
                    map.put(key, value)?;
                }
                checkpoint(map)
            })?;
        }
    }
    println!("  {settings}");
    for (name, cost) in [("INSERT", inserts), ("new key", puts), ("existing key", overwrites)] {
        cost.print(name, rounds * ROUND, inserts);
    }
    Ok(())
}

fn measure(home: &Path, rows: usize) -> Outcome {
    println!("{rows} rows");
    let path = home.join(format!("phone-{rows}"));
    let mut phone = open(&path)?;
    let [mut fill, mut plain_fill] = [Cost::default(); 2];
    fill.add(|| Ok(phone.transaction(|map| (0..rows).map(row).try_for_each(|it| map.put(it.0, it.1)))?))?;
    let file = fs::metadata(&path)?.len();
    plain_fill.add(|| {
        let transaction = phone.storage().connection().unchecked_transaction()?;
        transaction.execute_batch("CREATE TABLE plain (key TEXT PRIMARY KEY, value TEXT)")?;
        for pair in (0..rows).map(row) {
            transaction.prepare_cached("INSERT INTO plain VALUES (?1, ?2)")?.execute(pair)?;
        }
        Ok(transaction.commit()?)
    })?;
    let plain_file = fs::metadata(&path)?.len() - file;
    println!("  in one transaction");
    fill.print("new key", rows, plain_fill);
    println!("  file: {} bytes a row, {} in a plain table", file / rows as u64, plain_file / rows as u64);

    let key = row(rows / 2).0;
    let opens = (0..9).map(|_| Ok(micros(|| Ok(open(&path)?.get(&key)?))?.0)).collect::<Outcome<_>>()?;
    println!("  open and read a row: {:.0} µs", median(opens));

    let mut laptop = open(&home.join(format!("laptop-{rows}")))?;
    let (time, bytes) = pull(&mut laptop, &phone)?;
    println!("  first sync: {time:.0} µs, {bytes} bytes");
    for (name, keeps_log) in [("with", true), ("without", false)] {
        let (mut times, mut most) = (Vec::new(), 0);
        for round in 0..5 {
            let value = row(rows + round).1;
            phone.put(key.clone(), value.clone())?;
            if !keeps_log {
                phone.truncate()?;
            }
            let (time, bytes) = pull(&mut laptop, &phone)?;
            assert_eq!(laptop.get(&key)?, [value]);
            times.push(time);
            most = most.max(bytes);
        }
        println!("  sync of one row, {name} the log: {:.0} µs, at most {most} bytes", median(times));
    }

    let mut added = 0;
    puts(&mut phone, rows, &mut added, 2, "PRAGMA journal_mode = DELETE; PRAGMA synchronous = FULL")?;
    puts(&mut phone, rows, &mut added, 4, "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")?;
    puts(&mut phone, rows, &mut added, 128, "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL")?;
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or("unknown");
    println!("  peak memory of the process, with both devices and SQLite's caches: {}", peak.trim());
    Ok(())
}

fn peer(program: &str, name: &str) -> Outcome {
    let mut columns = [const { Vec::new() }; 5];
    for _ in 0..5 {
        let line = String::from_utf8(Command::new(program).args(["map", name, "1000"]).output()?.stdout)?;
        for (column, figure) in columns.iter_mut().zip(line.split_whitespace()) {
            column.push(figure.parse()?);
        }
    }
    let [put, open, first, one, bytes] = columns.map(median);
    println!("  {name}, in memory: put {put:.1} µs, open {open:.0} µs, first sync {first:.0} µs");
    println!("  {name}, sync of one row: {one:.0} µs, {bytes} bytes");
    Ok(())
}

fn main() -> Outcome {
    let home = tempfile::tempdir()?;
    measure(home.path(), 1_000)?;
    if let Ok(program) = env::var("PEERS") {
        peer(&program, "automerge")?;
        peer(&program, "loro")?;
    }
    measure(home.path(), 1_000_000)
}
