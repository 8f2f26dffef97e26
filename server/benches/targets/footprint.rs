//! The memory and disk that collections take, beside Redis and Kvrocks.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use crate::servers::{Server, connect, dotted, kvrocks, redis, resident_mb};
use crate::{Filter, REDIS_PORT};

const PIPELINE: usize = 100;
/// Checkpoints and compactions end within this time.
const SETTLING: Duration = Duration::from_secs(10);

/// A name, the number of commands, their start, and the number and form of their elements. `#` counts the commands or the
/// elements, `?` is a random number of seven digits, and `@` is 16 random hexadecimal digits.
type Shape = (&'static str, usize, &'static str, usize, &'static str);
const SHAPES: [Shape; 6] = [
    ("hashes", 100_000, "HSET account:@", 10, "name# @"),
    ("sets", 40_000, "SADD labels:#", 25, "@"),
    ("sets-of-numbers", 40_000, "SADD friends:#", 25, "?"),
    ("sorted-sets", 40_000, "ZADD scores:#", 25, "? @"),
    ("lists", 10_000, "RPUSH inbox:#", 100, "@"),
    ("stream", 1_000_000, "XADD orders *", 2, "name# ?"),
];

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    for shape in SHAPES {
        let name = format!("footprint/{}", shape.0);
        if !chosen.has(&name) {
            continue;
        }
        let data = directory.join(shape.0);
        let (node, port, _) = dotted(&data, &["--durability", "interval"]);
        let ours = measure(node, port, &data, shape, &[]);
        let redis = measure(redis(&data, "everysec", REDIS_PORT), REDIS_PORT, &data, shape, &["BGREWRITEAOF"]);
        let kvrocks = measure(kvrocks(&data, REDIS_PORT), REDIS_PORT, &data, shape, &["COMPACT"]);
        for (peer, theirs) in [("redis", redis), ("kvrocks", kvrocks)] {
            for (figure, ours, theirs) in [("memory", ours.0, theirs.0), ("disk", ours.1, theirs.1)] {
                println!("{name}/{figure}/{peer}\t{ours:.0} MB\t{theirs:.0} MB\t{:.2}", ours / theirs);
            }
        }
    }
}

/// Returns the growth of the process, and the size of its directory after a shutdown, in MB. Removes the directory.
fn measure(mut server: Server, port: u16, data: &Path, shape: Shape, compaction: &[&str]) -> (f64, f64) {
    let empty_mb = resident_mb(server.0.id());
    let mut client = connect(port);
    let mut random = fastrand::Rng::with_seed(1);
    let (_, commands, start, elements, element) = shape;
    for first in (0..commands).step_by(PIPELINE) {
        let command = |number: usize| {
            let mut words = expand(start, number, &mut random);
            words.extend((0..elements).flat_map(|number| expand(element, number, &mut random)));
            words
        };
        client.pipeline(&Vec::from_iter((first..first + PIPELINE).map(command)));
    }
    for command in compaction {
        client.run(command);
    }
    std::thread::sleep(SETTLING);
    let memory_mb = resident_mb(server.0.id()) - empty_mb;
    // A server closes the connection instead of replying.
    let _ = client.try_call_frame(&["SHUTDOWN"]);
    server.0.wait().expect("it was started");
    let disk_mb = disk_bytes(data) as f64 / 1_048_576.0;
    std::fs::remove_dir_all(data).expect("a directory");
    (memory_mb, disk_mb)
}

fn expand(template: &str, number: usize, random: &mut fastrand::Rng) -> Vec<String> {
    let text = template
        .replace('#', &number.to_string())
        .replace('?', &random.u32(1_000_000..10_000_000).to_string())
        .replace('@', &format!("{:016x}", random.u64(..)));
    crate::servers::words(&text)
}

/// Leaves out Dotted's reserve for a full disk, which does not depend on the data.
fn disk_bytes(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).expect("a directory").flatten();
    let bytes = |entry: std::fs::DirEntry| {
        let file = entry.metadata().expect("a file");
        if file.is_dir() { disk_bytes(&entry.path()) } else { file.len().min(file.blocks() * 512) }
    };
    entries.filter(|entry| entry.file_name() != "reserve").map(bytes).sum()
}
