//! Random scenarios. Each dwells on one or two types and few keys, so that writes meet.

use fastrand::Rng;

use crate::cluster::{GROUPS, PAGE_BYTES, START_MS};
use crate::paths::Paths;
use crate::scenario::{Line, Scenario};

/// Keys, commands and reads of one type.
///
/// `@` is a key and `%` the other one; `$v` a value, `$m` a member, `$n` a small number, `$x` an amount, `$y` one that
/// may have more digits than a decimal, `$i` an entry's id, `$t` a TTL in ms, and `$T`, `$S` a time in ms or seconds.
struct Family(&'static str, &'static str, &'static str);

const FAMILIES: [Family; 10] = [
    Family(
        "s",
        "SET @ $v; SET @ $v PX $t; SET @ $v NX; SET @ $v KEEPTTL; SETNX @ $v; SETEX @ $n $v; PSETEX @ $t $v; GETSET @ $v; \
         GETDEL @; GETEX @ PX $t; GETEX @ PERSIST; MSET @ $v % $v; MSETNX @ $v % $v; APPEND @ x; APPEND @ y; SETRANGE @ 1 z; \
         SETBIT @ $n 1; BITFIELD @ SET u8 0 7$n; BITOP OR @ @ %; DOT.SET @ - $v; DOT.SET @ - $v PX $t; DOT.DEL @ <context>; \
         DOT.RESOLVE @ LWW; DOT.RESOLVE @ BITOR; DOT.IMPORT @ string \"\" one two; RESTORE @ $t <dump> REPLACE; INCR @; \
         SET @ $v IFEQ $v; DELIFEQ @ $v; DELEX @ IFEQ $v; MSETEX 2 @ $v % $v PX $t",
        "GET @; DOT.GET @; MGET @ %",
    ),
    Family(
        "n",
        "INCR @; DECR @; INCRBY @ $n; DECRBY @ $n; INCRBYFLOAT @ $x; SET @ $v; SET @ $n0; SET @ $n0 PX $t",
        "GET @; DOT.GET @; MGET @ %; EXISTS @ %",
    ),
    Family(
        "h",
        "HSET @ $m $v; HMSET @ $m $v; HSETNX @ $m $v; HDEL @ $m; HINCRBY @ $m $n; HINCRBYFLOAT @ $m $y",
        "HGETALL @; HLEN @; HGET @ p; DOT.GET @ FIELD p",
    ),
    Family(
        "e",
        "SADD @ $m; SADD @ p q; SREM @ $m; SPOP @; SMOVE @ % $m; SUNIONSTORE @ @ %; SINTERSTORE @ @ %; SDIFFSTORE @ @ %",
        "SMEMBERS @; SCARD @; SISMEMBER @ p; SUNION @ %; SINTER @ %; SDIFF @ %; EXISTS @ %",
    ),
    Family(
        "z",
        "ZADD @ $n $m; ZADD @ GT $n$n $m; ZADD @ GT $n$n p; ZADD @ LT -$n$n p; ZADD @ LT $n $m; ZADD @ NX $n $m; ZINCRBY @ $y $m; \
         ZINCRBY @ $n p; ZREM @ $m; ZPOPMIN @; ZPOPMAX @; BZPOPMIN @ 1; BZPOPMAX @ 1; ZMPOP 1 @ MIN; BZMPOP 1 1 @ MAX; \
         ZREMRANGEBYRANK @ 0 0; ZREMRANGEBYSCORE @ -inf $n; ZREMRANGEBYLEX @ - +; ZUNIONSTORE @ 2 @ %; ZINTERSTORE @ 2 @ %; \
         ZDIFFSTORE @ 2 @ %; ZRANGESTORE @ % 0 -1",
        "ZRANGE @ 0 -1 WITHSCORES; ZCARD @; ZSCORE @ p; ZRANK @ p",
    ),
    Family(
        "l",
        "RPUSH @ $m; RPUSH @ $m $v; LPUSH @ $m $v; RPUSHX @ $m; LPUSHX @ $m; LPOP @; RPOP @; BLPOP @ 1; BRPOP @ 1; \
         LMPOP 1 @ LEFT; BLMPOP 1 1 @ RIGHT; LMOVE @ % LEFT RIGHT; BLMOVE @ % RIGHT RIGHT 1; RPOPLPUSH @ %; BRPOPLPUSH @ % 1; \
         LSET @ 0 $v; LSET @ 0 $v; LSET @ 0 $v; LREM @ 0 $m; LTRIM @ 1 -1; LINSERT @ AFTER $m $v; SORT @ ALPHA STORE %",
        "LRANGE @ 0 -1; LLEN @",
    ),
    Family(
        "x",
        "XADD @ $i f $m; XADD @ $i f $m; XADD @ $i f $m; XADD @ $i f $m; XDEL @ $i; XTRIM @ MAXLEN 1; XSETID @ $i; \
         XDELEX @ IDS 1 $i; XACKDEL @ g IDS 1 $i; \
         XGROUP CREATE @ g 0 MKSTREAM; \
         XGROUP CREATE @ g $ MKSTREAM; XGROUP SETID @ g 0; XGROUP DESTROY @ g; XGROUP CREATECONSUMER @ g c; \
         XGROUP DELCONSUMER @ g c; XREADGROUP GROUP g c COUNT 1 STREAMS @ >; XREADGROUP GROUP g c COUNT 1 STREAMS @ >; \
         XREADGROUP GROUP g c COUNT 99 STREAMS @ >; XACK @ g $i; XCLAIM @ g c 0 $i JUSTID; XAUTOCLAIM @ g c 0 0 JUSTID",
        "XRANGE @ - +; XLEN @; XINFO GROUPS @; XPENDING @ g; XREADGROUP GROUP g c COUNT 99 STREAMS @ >",
    ),
    Family(
        "f",
        "HSET @ $m $v; HSET @ p $v; HINCRBY @ p $n; HINCRBY @ $m $n; HDEL @ $m; HSETEX @ PX $t FIELDS 1 $m $v; \
         HPEXPIRE @ $t FIELDS 1 p; HPEXPIRE @ $t FIELDS 1 $m; HPEXPIREAT @ $T FIELDS 1 p; HEXPIREAT @ $S FIELDS 1 $m; \
         HEXPIRE @ $n FIELDS 1 p; HPEXPIRE @ 0 FIELDS 1 $m; HPERSIST @ FIELDS 1 p; HPERSIST @ FIELDS 1 $m; \
         HGETEX @ PX $t FIELDS 1 $m; HGETDEL @ FIELDS 1 $m",
        "HGETALL @; HLEN @; HPEXPIRETIME @ FIELDS 1 p",
    ),
    Family("p", "PFADD @ $m; PFADD @ $m; PFMERGE @ %", "PFCOUNT @"),
    Family(
        "g",
        "GEOADD @ 1 1 $m; GEOSEARCHSTORE @ % FROMLONLAT 1 1 BYRADIUS 9 km; GEORADIUS % 1 1 9 km STORE @; \
         GEORADIUSBYMEMBER % p 9 km STORE @",
        "ZRANGE @ 0 -1 WITHSCORES",
    ),
];

/// Keys of so many families are also given commands of the others.
const MIXED: usize = 7;

const GENERIC: &str = "PEXPIRE @ $t; PEXPIRE @ $t; PEXPIRE @ $t; EXPIRE @ $n; PEXPIREAT @ $T; EXPIREAT @ $S; PERSIST @; DEL @; \
                       DEL @; UNLINK @; RENAME @ %; RENAMENX @ %; COPY @ % REPLACE; MOVE @ <other>; DOT.RESOLVE @ LWW";

const RESOLUTIONS: &str = "DOT.RESOLVE @ LWW; DOT.RESOLVE @ RESTORE <conflict>";

/// Iterates over the keys of all scenarios, without their tag.
pub fn key_names() -> impl Iterator<Item = String> {
    FAMILIES.iter().flat_map(|Family(letter, ..)| [0, 1].map(|number| format!("{letter}{number}")))
}

fn pick<'t>(rng: &mut Rng, list: &'t str) -> &'t str {
    rng.choice(list.split("; ").collect::<Vec<_>>()).unwrap()
}

/// Can the command be part of a transaction or script? The replies of the others are compared only in part.
fn may_be_grouped(template: &str) -> bool {
    !["DOT.", "XINFO", "XPENDING", "LINSERT"].iter().any(|name| template.starts_with(name))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Extra {
    Databases,
    Evictions,
    LostMessages,
}

struct Generator {
    rng: Rng,
    nodes: usize,
    families: [usize; 2],
    /// Of ten commands, about how many are on keys of any type.
    generic: u8,
    /// The commands and faults that only some scenarios have.
    extras: Vec<Extra>,
    lines: Vec<Line>,
}

impl Generator {
    fn key(&self, family: usize, key: usize) -> String {
        format!("{}{}{}", if self.nodes > 3 { "{far}" } else { "{t}" }, FAMILIES[family].0, key % 2)
    }

    fn select(&mut self, database: u8) {
        self.lines.push(Line::Run { node: 0, command: format!("SELECT {database}"), reply: None });
    }

    fn extra(&mut self, extra: Extra, node: usize) {
        let (one, other) = (self.rng.u8(..2), usize::from(self.rng.u8(..5) == 0));
        match extra {
            Extra::Databases => self.select(one),
            Extra::Evictions => self.lines.push(Line::Evict(node, self.key(self.families[other], other))),
            Extra::LostMessages => self.lines.push(Line::Lose(self.nodes - 1 - usize::from(one))),
        }
    }

    fn push(&mut self, node: usize, template: &str, family: usize, key: usize) {
        let name = |key: usize| self.key(family, key);
        let mut command = template.replace('@', &name(key)).replace('%', &name(key + 1));
        let (rng, soon_ms) = (&mut self.rng, START_MS + 250 * self.lines.len() as u64);
        while let Some(at) = command.match_indices('$').map(|(at, _)| at).find(|at| !command[*at..].starts_with("$ ")) {
            let word = match &command[at + 1..at + 2] {
                "v" => pick(rng, "u; v; w; 7; 100.00; 5.0e3").to_owned(),
                "m" => pick(rng, "p; p; q; r").to_owned(),
                "n" => rng.u8(1..8).to_string(),
                "x" => pick(rng, "0.5; -0.25; 10").to_owned(),
                "y" => pick(rng, "0.5; 10; 0.00000095367431640625").to_owned(),
                "i" => format!("{}-1", rng.usize(1..6) + self.lines.len() / 3),
                "t" => pick(rng, "25; 300; 1500; 4000; 9000; 900000").to_owned(),
                "T" => (soon_ms + rng.u64(..9_000)).to_string(),
                _ => (soon_ms / 1_000 + rng.u64(..9)).to_string(),
            };
            command.replace_range(at..at + 2, &word);
        }
        self.lines.push(Line::Run { node, command, reply: None });
    }

    fn step(&mut self, cut: &[usize]) {
        let rng = &mut self.rng;
        let node = rng.choice(cut).copied().filter(|_| rng.u8(..3) == 0).unwrap_or(rng.usize(..self.nodes));
        let [own, other] = [(); 2].map(|()| self.families[usize::from(rng.u8(..4) == 0)]);
        let of_command = if own < MIXED && other < MIXED && rng.u8(..3) == 0 { other } else { own };
        let template = match rng.u8(..100) {
            0..8 => return self.lines.push(Line::Sleep([100, 400, 2_000, 6_000][rng.usize(..4)])),
            8 => return self.lines.push(Line::Restart(node)),
            9 => pick(rng, "FLUSHALL; FLUSHDB; DBSIZE; KEYS *; DBSIZE; KEYS *"),
            10..20 => pick(rng, FAMILIES[of_command].2),
            20..32 if !self.extras.is_empty() => {
                let extra = self.extras[rng.usize(..self.extras.len())];
                return self.extra(extra, node);
            }
            32..42 => return self.group(node, own),
            _ if rng.u8(..10) < self.generic => pick(rng, GENERIC),
            _ => pick(rng, FAMILIES[of_command].1),
        };
        // The order of an inserted element among concurrent ones is not specified.
        if template.starts_with("LINSERT") && !cut.is_empty() {
            return;
        }
        let key = usize::from(rng.u8(..5) == 0);
        self.push(node, template, own, key);
    }

    /// A transaction or script of a few commands on the two keys of a family.
    fn group(&mut self, node: usize, family: usize) {
        let rng = &mut self.rng;
        let name = GROUPS[rng.usize(..GROUPS.len())];
        let Family(_, writes, reads) = FAMILIES[family];
        let lists = if name == "EVAL_RO" { &[reads][..] } else { &[writes, writes, GENERIC, reads] };
        let count = rng.usize(2..4);
        let any = std::iter::repeat_with(|| {
            let list = lists[rng.usize(..lists.len())];
            pick(rng, list)
        });
        let is_allowed = |it: &&str| may_be_grouped(it) && !(name == "EVAL_RO" && it.starts_with("XREADGROUP"));
        let templates: Vec<&str> = any.filter(is_allowed).take(count).collect();
        let key = usize::from(rng.u8(..5) == 0);
        self.push(node, &format!("{name} {}", templates.join(" | ")), family, key);
    }

    fn read_all(&mut self) {
        if self.extras.contains(&Extra::Databases) {
            self.select(1);
            self.read_database();
            self.select(0);
        }
        self.read_database();
    }

    fn read_database(&mut self) {
        let (node, mut families) = (self.rng.usize(..self.nodes), self.families.to_vec());
        families.dedup();
        for (family, key) in families.iter().flat_map(|family| [(*family, 0), (*family, 1)]) {
            let reads = FAMILIES[family].2.split("; ").filter(|read| !read.starts_with("XREADGROUP"));
            let reads = reads.chain(["DOT.TYPES @", "PEXPIRETIME @", "DOT.GET @ CURSOR 0"]);
            reads.clone().for_each(|read| self.push(node, read, family, key));
            if self.rng.u8(..3) == 0 {
                let resolution = pick(&mut self.rng, RESOLUTIONS);
                [resolution].into_iter().chain(reads).for_each(|command| self.push(node, command, family, key));
            }
        }
        self.push(node, "DOT.CONFLICTS 0 COUNT 1000", 0, 0);
        self.push(node, "DBSIZE", 0, 0);
    }
}

pub fn scenario(seed: u64) -> Scenario {
    let mut rng = Rng::with_seed(seed);
    let (nodes, families) = (if rng.bool() { 3 } else { 5 }, [(); 2].map(|()| rng.usize(..FAMILIES.len())));
    // Different last digits keep the times of two sides apart.
    let skew = |node: usize| if node + 3 < nodes { 0 } else { rng.u64(..40) * 10 + node as u64 };
    let skews_ms = (0..nodes).map(skew).collect();
    let extras = [Extra::Databases, Extra::Evictions, Extra::LostMessages].into_iter().filter(|_| rng.u8(..3) == 0);
    let extras: Vec<Extra> = extras.collect();
    let is_volatile = extras.contains(&Extra::Evictions) && rng.bool();
    let lines = is_volatile.then(|| Line::Policy("volatile-lru".to_owned())).into_iter().collect();
    let mut generator = Generator { generic: rng.u8(..5), rng, nodes, families, extras, lines };
    for _ in 0..2 {
        (0..generator.rng.u8(..8)).for_each(|_| generator.step(&[]));
        let mut cut = vec![generator.rng.usize(..3), generator.rng.usize(..nodes)];
        cut.truncate(if nodes == 3 || cut[0] == cut[1] { 1 } else { 2 });
        generator.lines.push(Line::Cut(cut.clone()));
        (0..generator.rng.u8(2..16)).for_each(|_| generator.step(&cut));
        generator.lines.push(Line::Heal);
        generator.read_all();
    }
    (0..4).for_each(|_| generator.step(&[]));
    generator.lines.push(Line::Sleep(3_000));
    generator.read_all();
    let zones = [1, 2, 1, 3][seed as usize % 4];
    let page_bytes = PAGE_BYTES[seed as usize % PAGE_BYTES.len()];
    Scenario {
        name: format!("seed-{seed}"),
        skews_ms,
        zones,
        page_bytes,
        paths: Paths::of_seed(seed),
        lines: generator.lines,
    }
}
