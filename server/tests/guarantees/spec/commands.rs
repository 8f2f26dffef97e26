//! What each command replies, and which facts it makes and replaces. Only the forms that are generated are specified.

use std::collections::BTreeSet;

use super::{Content, Fact, Side, Type, WriteMode, database_prefix, in_other_database, number};

/// A reply without its nesting, or the code of an error.
pub(super) type Reply = Result<Vec<String>, &'static str>;

pub(super) fn one(value: impl ToString) -> Reply {
    Ok(vec![value.to_string()])
}

pub(super) fn or_nil(value: Option<impl ToString>) -> Reply {
    value.map_or(one("nil"), one)
}

pub(super) fn flag(is_so: bool) -> Reply {
    one(u8::from(is_so))
}

pub(super) fn int(word: &str) -> i64 {
    word.parse().unwrap()
}

/// The name of a stream's entry, which sorts as its id does.
fn entry(id: &str) -> String {
    format!("{id:0>9}")
}

/// Generated keys have a hash tag. In the manual's examples the key follows the command's name, or `CREATE` or `STREAMS`.
fn first_key<'w>(words: &[&'w str]) -> &'w str {
    let named = words.windows(2).find(|two| two[1].starts_with('{') || ["CREATE", "STREAMS"].contains(&two[0]));
    named.map_or(words[1], |two| two[1])
}

/// The cell of a stream that has its last id and its greatest deleted id.
pub(super) const STATE: &str = "~";

/// The middle of the positions of a list.
const MIDDLE: i128 = 1 << 110;

/// Commands that are right whatever the key holds, and so are accepted with no owner in reach.
const ALWAYS_ACCEPTED: &str = "SET SETEX PSETEX MSET INCR DECR INCRBY DECRBY INCRBYFLOAT HSET HMSET HINCRBY HINCRBYFLOAT SADD \
                               ZADD ZINCRBY LPUSH RPUSH PFADD GEOADD";
/// Commands that act on what the node has seen, and say no more than that.
const ACT_ON_OBSERVED: &str = "DEL UNLINK SREM HDEL ZREM FLUSHALL FLUSHDB DOT.SET DOT.DEL";

impl Side<'_> {
    /// Executes a command, and gives its reply. `given` settles what is open: which member `SPOP` takes, and whether a node
    /// with no owner in reach refuses what it may refuse.
    pub fn reply(&mut self, command: &str, given: &[String]) -> Vec<String> {
        if let Some(("MULTI" | "EVAL" | "EVAL_RO", commands)) = command.split_once(' ') {
            return self.reply_to_group(commands, given);
        }
        let words: Vec<&str> = command.split(' ').collect();
        let is_among = |names: &str| names.split_whitespace().any(|name| name == words[0]);
        let is_accepted =
            is_among(ALWAYS_ACCEPTED) && !words.iter().any(|word| ["NX", "GT", "LT", "IFEQ"].contains(word));
        let may_answer = || is_among(ACT_ON_OBSERVED) || self.knows_enough(&words);
        let (may_answer, before, facts) = (may_answer() || given == ["-WRONGTYPE"], self.history.clone(), *self.facts);
        let mut reply = self.execute(&words, given);
        let must_accept = is_accepted && reply.is_ok() && *self.facts > facts;
        if self.moment.is_blind && !must_accept && (given == ["-NOQUORUM"] || !(may_answer || is_accepted)) {
            reply = Err("NOQUORUM");
        }
        reply.unwrap_or_else(|code| {
            *self.history = before;
            vec![format!("-{code}")]
        })
    }

    /// The commands of a transaction or script run at one moment. One that fails does not stop the others.
    fn reply_to_group(&mut self, commands: &str, given: &[String]) -> Vec<String> {
        let mut replies = Vec::new();
        for command in commands.split(" | ") {
            replies.extend(self.reply(command, given.get(replies.len()..).unwrap_or_default()));
        }
        replies
    }

    /// As [`Self::reply`], after `SELECT 1`.
    pub fn reply_in_database_1(&mut self, command: &str, given: &[String]) -> Vec<String> {
        self.moment.stamps = self.moment.stamps.iter().map(|(key, at)| (in_other_database(key), *at)).collect();
        self.history.swap_databases();
        let reply = self.reply(command, given);
        self.history.swap_databases();
        reply
    }

    /// Does a node with no owner in reach hold the whole of what the command reads?
    fn knows_enough(&self, words: &[&str]) -> bool {
        let holds = |key: &str, of, name: &str| {
            let cell = self.cell(key, of, name);
            self.types(key).first() == Some(&of) && !cell.is_empty() && !cell.iter().any(Fact::is_increment)
        };
        let sources = match words[0] {
            "RESTORE" => words,
            "BITOP" | "ZUNIONSTORE" | "ZINTERSTORE" | "ZDIFFSTORE" => &words[3..],
            name if name.ends_with("STORE") => &words[2..],
            _ => words,
        };
        let mut keys = sources.iter().filter(|word| word.starts_with('{')).peekable();
        match *words {
            ["HGET", key, name] | ["DOT.GET", key, "FIELD", name] if holds(key, Type::Hash, name) => true,
            ["PFCOUNT" | "PFMERGE", ..] => false,
            ["SISMEMBER", key, name] if holds(key, Type::Set, name) => true,
            ["ZSCORE", key, name] if holds(key, Type::Zset, name) => true,
            _ => keys.peek().is_some() && keys.all(|key| holds(key, Type::String, "")),
        }
    }

    fn exists(&self, key: &str) -> bool {
        !self.types(key).is_empty()
    }

    /// The names and values of a key that must be of this type, or absent.
    fn all(&self, key: &str, of: Type) -> Result<Vec<(String, String)>, &'static str> {
        if self.types(key).first().is_some_and(|shown| *shown != of) {
            return Err("WRONGTYPE");
        }
        Ok(self.names(key, of).into_iter().map(|name| (name.clone(), self.winner(key, of, &name).unwrap())).collect())
    }

    fn get(&self, key: &str, of: Type, name: &str) -> Result<Option<String>, &'static str> {
        self.all(key, of).map(|_| self.winner(key, of, name))
    }

    fn string(&self, key: &str) -> Result<Option<String>, &'static str> {
        self.get(key, Type::String, "")
    }

    fn set(&mut self, key: &str, text: &str, ttl: Option<u64>) -> Reply {
        self.delete(key);
        self.put(key, Type::String, "", text);
        ttl.into_iter().for_each(|ms| self.set_ttl(key, Some(ms)));
        one("OK")
    }

    fn after(&self, amount: &str, unit_ms: u64) -> u64 {
        self.moment.wall_ms + int(amount) as u64 * unit_ms
    }

    fn expire_at(&mut self, key: &str, ms: u64) -> Reply {
        let exists = self.exists(key);
        match exists {
            true if ms <= self.moment.wall_ms => self.delete(key),
            true => self.set_ttl(key, Some(ms)),
            false => {}
        }
        flag(exists)
    }

    /// Writes a collection in place of a key, and replies with its size.
    fn store(&mut self, key: &str, of: Type, cells: Vec<(String, String)>) -> Reply {
        self.delete(key);
        for (name, value) in &cells {
            if of == Type::List { self.push(key, "RIGHT", value) } else { self.put(key, of, name, value) }
        }
        one(cells.len())
    }

    fn copy(&mut self, from: &str, to: &str) {
        let (of, ttl) = (self.types(from)[0], self.ttl(from));
        let (mut cells, group) = (self.all(from, of).unwrap(), self.names(from, Type::Group));
        cells.iter_mut().filter(|it| it.0 == STATE).for_each(|it| it.1 = self.greatest::<2>(from, of, STATE).join(" "));
        if of == Type::String
            && let Some(sketch) = self.merged_sketch(from)
        {
            cells[0].1 = sketch;
        }
        let fields: Vec<_> = cells.iter().map(|(name, _)| (name.clone(), self.field_ttl(from, name))).collect();
        let unread: Vec<String> = self.unread(from).into_iter().map(|fact| fact.name).collect();
        let last = self.progress(from);
        self.store(to, of, cells).unwrap();
        for name in group.iter().filter(|name| of == Type::Stream && *name != "g") {
            self.put(to, Type::Group, name, &self.greatest::<1>(from, Type::Group, name)[0]);
        }
        fields.iter().filter(|(_, ms)| ms.is_some()).for_each(|(name, ms)| self.set_field_ttl(to, name, *ms));
        if let Some((last, _)) = last.filter(|_| of == Type::Stream) {
            let read = self.visible(to).into_iter().filter(|it| it.of == of && !unread.contains(&it.name));
            self.advance(to, last, read.map(|fact| fact.id).collect());
        }
        ttl.into_iter().for_each(|ms| self.set_ttl(to, Some(ms)));
    }

    fn add(&mut self, key: &str, of: Type, name: &str, amount: f64, is_whole: bool) -> Reply {
        let before = self.get(key, of, name)?.unwrap_or("0".to_owned());
        let is_integer = before.parse::<i64>().is_ok_and(|integer| integer.to_string() == before);
        number(&before).filter(|_| is_integer || !is_whole).ok_or("ERR")?;
        self.increment(key, of, name, amount);
        or_nil(self.winner(key, of, name))
    }

    /// Changes the bytes of a string, which is first padded to a length.
    fn patch(&mut self, key: &str, len: usize, change: impl FnOnce(&mut Vec<u8>) -> usize) -> Reply {
        let mut bytes = self.string(key)?.unwrap_or_default().into_bytes();
        bytes.resize(bytes.len().max(len), 0);
        let reply = change(&mut bytes);
        self.edit(key, std::str::from_utf8(&bytes).unwrap(), false);
        one(reply)
    }

    fn execute(&mut self, words: &[&str], given: &[String]) -> Reply {
        let all = |side: &Self| -> BTreeSet<String> { side.history.facts.values().map(|it| it.key.clone()).collect() };
        let keys = |side: &Self| -> Vec<String> {
            all(side).into_iter().filter(|key| !key.starts_with(&database_prefix())).collect()
        };
        match *words {
            ["DEL" | "UNLINK", key] => (flag(self.exists(key)), self.delete(key)).0,
            ["EXISTS", ref keys @ ..] => one(keys.iter().filter(|key| self.exists(key)).count()),
            ["MGET", ref keys @ ..] => {
                Ok(keys.iter().map(|key| self.string(key).ok().flatten().unwrap_or("nil".to_owned())).collect())
            }
            ["FLUSHALL"] => (all(self).iter().for_each(|key| self.replace(self.live(key))), one("OK")).1,
            ["FLUSHDB"] => (keys(self).iter().for_each(|key| self.replace(self.live(key))), one("OK")).1,
            ["MOVE", key, _] if !self.exists(key) || self.exists(&in_other_database(key)) => one(0),
            ["MOVE", key, _] => (self.copy(key, &in_other_database(key)), self.delete(key), one(1)).2,
            ["KEYS", _] => Ok(keys(self).into_iter().filter(|key| self.exists(key)).collect()),
            ["DBSIZE"] => one(keys(self).iter().filter(|key| self.exists(key)).count()),
            ["DOT.CONFLICTS", ..] => Ok(keys(self).into_iter().filter(|key| self.has_conflict(key)).collect()),
            ["DOT.GET", key, "CURSOR", "0"] => Ok(self.show_conflicts(key)),
            ["DOT.GET", key] if self.has_conflict(key) && self.string(key).is_err() => Ok(Vec::new()),
            ["DOT.RESOLVE", key, "LWW"] => self.keep_latest(key),
            ["DOT.RESOLVE", key, "RESTORE", _] => self.restore_first(key),
            ["DOT.TYPES", key] => Ok(self.types(key).iter().map(|of| format!("{of:?}").to_lowercase()).collect()),
            ["EXPIRE", key, time] => self.expire_at(key, self.after(time, 1_000)),
            ["PEXPIRE", key, time] => self.expire_at(key, self.after(time, 1)),
            ["EXPIREAT", key, time] => self.expire_at(key, int(time) as u64 * 1_000),
            ["PEXPIREAT", key, time] => self.expire_at(key, int(time) as u64),
            ["PEXPIRETIME", key] if !self.exists(key) => one(-2),
            ["PEXPIRETIME", key] => self.ttl(key).map_or(one(-1), one),
            ["PERSIST", key] if !self.exists(key) || self.ttl(key).is_none() => one(0),
            ["PERSIST", key] => (self.protect(key, None), self.set_ttl(key, None), one(1)).2,
            ["COPY", from, ..] if !self.exists(from) => one(0),
            ["COPY", from, to, "REPLACE"] => (self.copy(from, to), one(1)).1,
            ["RENAME" | "RENAMENX", from, _] if !self.exists(from) => Err("ERR"),
            ["RENAMENX", _, to] if self.exists(to) => one(0),
            [name @ ("RENAME" | "RENAMENX"), from, to] => {
                self.copy(from, to);
                self.delete(from);
                if name == "RENAME" { one("OK") } else { one(1) }
            }
            ["RESTORE", key, time, ..] => self.set(key, "restored", Some(self.after(time, 1))),
            ["PFADD" | "PFMERGE" | "PFCOUNT", ..] => self.sketch(words),
            [_, key, ..] if words.contains(&"FIELDS") => self.all(key, Type::Hash).and_then(|_| self.fields(words)),
            [name, ..] if name.starts_with('H') => self.hash(words),
            [name, ..] if name.starts_with('X') => self.stream(words),
            [name, ..] if name.contains('Z') || name.starts_with("GEO") => self.sorted_set(words),
            [name, ..] if name.starts_with(['L', 'R']) || name.starts_with("BL") || name.starts_with("BR") => {
                self.list(words)
            }
            ["SORT", ..] => self.list(words),
            [name, ..] if name.starts_with('S') && !name.starts_with("SET") => self.members(words, given),
            _ => self.text(words),
        }
    }

    fn text(&mut self, words: &[&str]) -> Reply {
        let or = |texts: Vec<String>| {
            let byte = |at: usize| texts.iter().filter_map(|it| it.as_bytes().get(at)).fold(0, |x, y| x | y);
            String::from_utf8((0..texts.iter().map(String::len).max().unwrap_or(0)).map(byte).collect()).unwrap()
        };
        let siblings =
            |side: &Self, key, of, name| side.siblings(key, of, name).into_iter().map(|it| it.text).collect::<Vec<_>>();
        match *words {
            ["GET", key] => or_nil(self.string(key)?),
            ["SET", key, _, "NX"] if self.exists(key) => one("nil"),
            ["SET", key, _, "IFEQ", old] if self.string(key)?.as_deref() != Some(old) => one("nil"),
            ["DELEX", key, ..] if self.string(key) == Err("WRONGTYPE") => Err("ERR"),
            ["DELIFEQ", key, old] | ["DELEX", key, "IFEQ", old] if self.string(key)?.as_deref() != Some(old) => one(0),
            ["DELIFEQ", key, _] | ["DELEX", key, "IFEQ", _] => (self.delete(key), one(1)).1,
            ["MSETEX", "2", x, of_x, y, of_y, "PX", time] => {
                let ttl = Some(self.after(time, 1));
                self.set(x, of_x, ttl).and(self.set(y, of_y, ttl)).and(one(1))
            }
            ["SET", key, text] | ["SET", key, text, "NX"] | ["SET", key, text, "IFEQ", _] => self.set(key, text, None),
            ["SET", key, text, "KEEPTTL"] => self.set(key, text, self.ttl(key).filter(|_| self.exists(key))),
            ["SET", key, text, "PX", time] | ["PSETEX", key, time, text] => {
                self.set(key, text, Some(self.after(time, 1)))
            }
            ["SET", key, text, "EX", time] | ["SETEX", key, time, text] => {
                self.set(key, text, Some(self.after(time, 1_000)))
            }
            ["SETNX", key, _] if self.exists(key) => one(0),
            ["SETNX", key, text] => self.set(key, text, None).and(one(1)),
            ["MSETNX", x, _, y, _] if self.exists(x) || self.exists(y) => one(0),
            ["MSETNX", x, of_x, y, of_y] => self.set(x, of_x, None).and(self.set(y, of_y, None)).and(one(1)),
            ["MSET", x, of_x, y, of_y] => self.set(x, of_x, None).and(self.set(y, of_y, None)),
            ["GETSET", key, text] => (or_nil(self.string(key)?), self.set(key, text, None)).0,
            ["GETDEL" | "GETEX", key, ..] if self.string(key)?.is_none() => one("nil"),
            ["GETDEL", key] => (or_nil(self.string(key)?), self.delete(key)).0,
            ["GETEX", key, "PERSIST"] => (or_nil(self.string(key)?), self.execute(&["PERSIST", key], &[])).0,
            ["GETEX", key, "PX", time] => (or_nil(self.string(key)?), self.expire_at(key, self.after(time, 1))).0,
            ["APPEND", key, text] => self.patch(key, 0, |bytes| (bytes.extend(text.bytes()), bytes.len()).1),
            ["SETRANGE", key, "1", text] => self.patch(key, 2, |bytes| (bytes[1] = text.as_bytes()[0], bytes.len()).1),
            ["SETBIT", key, bit, "1"] => {
                let mask = 0x80 >> int(bit);
                self.patch(key, 1, |bytes| (usize::from(bytes[0] & mask != 0), bytes[0] |= mask).0)
            }
            ["BITFIELD", key, .., byte] => {
                self.patch(key, 1, |bytes| std::mem::replace(&mut bytes[0], int(byte) as u8).into())
            }
            ["BITOP", "OR", to, x, y] => {
                let text = or([self.string(x)?, self.string(y)?].into_iter().flatten().collect());
                if text.is_empty() {
                    self.delete(to)
                } else {
                    drop(self.set(to, &text, None))
                }
                one(text.len())
            }
            ["INCR", key] => self.add(key, Type::String, "", 1.0, true),
            ["DECR", key] => self.add(key, Type::String, "", -1.0, true),
            ["INCRBY", key, by] => self.add(key, Type::String, "", int(by) as f64, true),
            ["DECRBY", key, by] => self.add(key, Type::String, "", -int(by) as f64, true),
            ["INCRBYFLOAT", key, by] => self.add(key, Type::String, "", number(by).unwrap(), false),
            ["DOT.GET", key] => self.string(key).map(|_| siblings(self, key, Type::String, "")),
            ["DOT.GET", key, "FIELD", name] => Ok(siblings(self, key, Type::Hash, name)),
            ["DOT.SET", key, "-", text, ..] => {
                self.string(key)?;
                let mut made = 0;
                self.write(key, |side| {
                    made = side.make(key, Type::String, "", Content::Value(text.to_owned(), WriteMode::Plain))
                });
                words.get(5).into_iter().for_each(|time| self.set_ttl_of(key, made, Some(self.after(time, 1))));
                one(siblings(self, key, Type::String, "").len())
            }
            ["DOT.DEL", key, _] => {
                // With no owner in reach a counter cannot be read, so there is no context.
                let is_read = !self.moment.is_blind || self.knows_enough(words);
                self.remove(key, Type::String, &[String::new()][..usize::from(is_read)]);
                one(siblings(self, key, Type::String, "").len())
            }
            ["DOT.RESOLVE", key, "BITOR"] => {
                self.string(key)?.ok_or("ERR")?;
                self.put(key, Type::String, "", &or(siblings(self, key, Type::String, "")));
                one(1)
            }
            ["DOT.IMPORT", key, "string", _, x, y] => {
                self.write(key, |side| {
                    side.replace(side.cell(key, Type::String, ""));
                    for text in [x, y] {
                        side.make(key, Type::String, "", Content::Value(text.to_owned(), WriteMode::Plain));
                    }
                });
                one("OK")
            }
            _ => panic!("{words:?} is not specified"),
        }
    }

    fn hash(&mut self, words: &[&str]) -> Reply {
        let (key, name) = (words[1], words.get(2).copied().unwrap_or_default());
        let (all, before) = (self.all(key, Type::Hash)?, self.winner(key, Type::Hash, name));
        match words[0] {
            "HGETALL" => Ok(all.into_iter().flat_map(<[String; 2]>::from).collect()),
            "HLEN" => one(all.len()),
            "HGET" => or_nil(before),
            "HSETNX" if before.is_some() => one(0),
            "HSET" | "HSETNX" => (self.put(key, Type::Hash, name, words[3]), flag(before.is_none())).1,
            "HMSET" => (self.put(key, Type::Hash, name, words[3]), one("OK")).1,
            "HDEL" => one(self.remove(key, Type::Hash, &[name.to_owned()])),
            command => self.add(key, Type::Hash, name, number(words[3]).unwrap(), command == "HINCRBY"),
        }
    }

    fn members(&mut self, words: &[&str], given: &[String]) -> Reply {
        let of =
            |key| self.all(key, Type::Set).map(|all| all.into_iter().map(|(name, _)| name).collect::<BTreeSet<_>>());
        let (key, members) = (words[1], of(words[1])?);
        match *words {
            ["SMEMBERS", _] => Ok(members.into_iter().collect()),
            ["SCARD", _] => one(members.len()),
            ["SISMEMBER", _, name] => flag(members.contains(name)),
            ["SADD", _, ref names @ ..] => {
                names.iter().for_each(|name| self.put(key, Type::Set, name, ""));
                one(names.iter().filter(|name| !members.contains(**name)).count())
            }
            ["SREM", _, name] => one(self.remove(key, Type::Set, &[name.to_owned()])),
            ["SPOP", _] if members.is_empty() => one("nil"),
            ["SPOP", _] => {
                let taken = given.first().and_then(|member| members.get(member)).or(members.first()).unwrap();
                (self.remove(key, Type::Set, std::slice::from_ref(taken)), one(taken)).1
            }
            ["SMOVE", ..] if members.is_empty() => one(0),
            ["SMOVE", _, to, name] if of(to).map(|_| !members.contains(name))? => one(0),
            ["SMOVE", _, to, name] => {
                self.remove(key, Type::Set, &[name.to_owned()]);
                (self.put(to, Type::Set, name, ""), one(1)).1
            }
            [command, .., x, y] => {
                let (x, y) = (of(x)?, of(y)?);
                let result = [&x | &y, &x & &y, &x - &y]
                    [["SUN", "SIN", "SDI"].iter().position(|it| command.starts_with(it)).unwrap()]
                .clone();
                if !command.ends_with("STORE") {
                    return Ok(result.into_iter().collect());
                }
                self.store(key, Type::Set, result.into_iter().map(|name| (name, String::new())).collect())
            }
            _ => panic!("{words:?} is not specified"),
        }
    }

    fn ranking(&self, key: &str) -> Result<Vec<(String, String)>, &'static str> {
        let mut all = self.all(key, Type::Zset)?;
        all.sort_by(|x, y| number(&x.1).partial_cmp(&number(&y.1)).unwrap());
        Ok(all)
    }

    fn sorted_set(&mut self, words: &[&str]) -> Reply {
        let key = first_key(words);
        let remove = |side: &mut Self, which: &dyn Fn(usize, f64) -> bool| {
            let all = side.ranking(key)?.into_iter().enumerate();
            let names: Vec<_> = all.filter(|(at, it)| which(*at, number(&it.1).unwrap())).map(|(_, it)| it.0).collect();
            one(if names.is_empty() { 0 } else { side.remove(key, Type::Zset, &names) })
        };
        match *words {
            ["ZRANGE", ..] => Ok(self.ranking(key)?.into_iter().flat_map(<[String; 2]>::from).collect()),
            ["ZCARD", _] => one(self.ranking(key)?.len()),
            ["ZSCORE", _, name] => or_nil(self.get(key, Type::Zset, name)?),
            ["ZRANK", _, name] => or_nil(self.ranking(key)?.iter().position(|it| it.0 == name)),
            ["GEOADD", _, "1", "1", name] => self.sorted_set(&["ZADD", key, "3377822707026402", name]),
            ["ZADD", _, ref option @ .., score, name] => {
                let (before, new) = (self.get(key, Type::Zset, name)?.and_then(|it| number(&it)), number(score));
                let how = match option {
                    ["GT"] if new > before => WriteMode::Greatest,
                    ["LT"] if before.is_none() || new < before => WriteMode::Least,
                    [] => WriteMode::Plain,
                    ["NX"] if before.is_none() => WriteMode::Plain,
                    _ => return one(0),
                };
                self.write(key, |side| side.overwrite(key, Type::Zset, name, score, how));
                flag(before.is_none())
            }
            ["ZINCRBY", _, by, name] => self.add(key, Type::Zset, name, number(by).unwrap(), false),
            ["ZREM", _, name] => self.ranking(key).and_then(|_| one(self.remove(key, Type::Zset, &[name.to_owned()]))),
            ["ZREMRANGEBYRANK", _, "0", "0"] => remove(self, &|at, _| at == 0),
            ["ZREMRANGEBYSCORE", _, "-inf", most] => remove(self, &|_, score| Some(score) <= number(most)),
            ["ZREMRANGEBYLEX", _, "-", "+"] => remove(self, &|_, _| true),
            [command, ..] if command.contains("POP") => {
                let (all, names_key) = (self.ranking(key)?, !command.starts_with("ZPOP"));
                let taken = if words.iter().any(|word| word.contains("MIN")) { all.first() } else { all.last() };
                let Some((name, score)) = taken.cloned() else {
                    return if names_key { one("nil") } else { Ok(Vec::new()) };
                };
                self.remove(key, Type::Zset, std::slice::from_ref(&name));
                Ok(names_key.then(|| key.to_owned()).into_iter().chain([name, score]).collect())
            }
            ["GEORADIUSBYMEMBER", from, name, ..]
                if self.exists(from) && self.get(from, Type::Zset, name)?.is_none() =>
            {
                Err("ERR")
            }
            ["ZRANGESTORE" | "GEOSEARCHSTORE", to, from, ..] | ["GEORADIUS" | "GEORADIUSBYMEMBER", from, .., to] => {
                self.store(to, Type::Zset, self.ranking(from)?)
            }
            [command, _, "2", x, y] => {
                // The members of a set have the score 1.
                let scores = |key| match self.types(key).first() {
                    Some(Type::Set) => {
                        Ok(self.names(key, Type::Set).into_iter().map(|it| (it, "1".to_owned())).collect())
                    }
                    _ => self.ranking(key),
                };
                let (x, y) = (scores(x)?, scores(y)?);
                let score = |all: &[(String, String)], name: &str| {
                    all.iter().find(|it| it.0 == name).and_then(|it| number(&it.1))
                };
                let combined = |name: &String| match (command, score(&x, name), score(&y, name)) {
                    ("ZDIFFSTORE", x, y) => x.filter(|_| y.is_none()),
                    (_, Some(x), Some(y)) => Some(x + y),
                    (_, x, y) => x.or(y).filter(|_| command == "ZUNIONSTORE"),
                };
                let names: BTreeSet<&String> = x.iter().chain(&y).map(|it| &it.0).collect();
                self.store(
                    key,
                    Type::Zset,
                    names.into_iter().filter_map(|it| Some((it.clone(), combined(it)?.to_string()))).collect(),
                )
            }
            _ => panic!("{words:?} is not specified"),
        }
    }

    fn put_at(&mut self, key: &str, position: i128, element: &str) {
        self.put(key, Type::List, &format!("{position:040}"), element);
    }

    /// A push lands beyond everything that was pushed earlier, anywhere.
    fn push(&mut self, key: &str, end: &str, element: &str) {
        let at = self.moment.stamps.get(key).copied().unwrap_or(0);
        let distance = (i128::from(at) << 40) + (i128::from(*self.facts) << 24);
        self.put_at(key, if end == "LEFT" { MIDDLE - distance } else { MIDDLE + distance }, element);
    }

    fn pop(&mut self, key: &str, end: &str) -> Result<Option<String>, &'static str> {
        let all = self.all(key, Type::List)?;
        let Some((position, element)) = (if end == "LEFT" { all.first() } else { all.last() }) else { return Ok(None) };
        self.remove(key, Type::List, std::slice::from_ref(position));
        Ok(Some(element.clone()))
    }

    fn list(&mut self, words: &[&str]) -> Reply {
        let key = first_key(words);
        if let ["SORT", .., to] = *words {
            let of = self.types(key).first().copied().filter(|of| matches!(of, Type::Set | Type::Zset));
            let all = self.all(key, of.unwrap_or(Type::List))?.into_iter();
            let mut all: Vec<_> =
                all.map(|(name, value)| (String::new(), if of.is_some() { name } else { value })).collect();
            all.sort();
            return self.store(to, Type::List, all);
        }
        let all = self.all(key, Type::List)?;
        let end = if words[0].trim_start_matches('B').starts_with('L') { "LEFT" } else { "RIGHT" };
        let remove = |side: &mut Self, which: &dyn Fn(usize, &str) -> bool| {
            let names: Vec<_> =
                all.iter().enumerate().filter(|(at, it)| which(*at, &it.1)).map(|(_, it)| it.0.clone()).collect();
            if names.is_empty() { 0 } else { side.remove(key, Type::List, &names) }
        };
        match *words {
            ["LRANGE", ..] => Ok(all.into_iter().map(|(_, element)| element).collect()),
            ["LLEN", _] => one(all.len()),
            ["LPUSHX" | "RPUSHX" | "LINSERT", ..] if all.is_empty() => one(0),
            ["LPUSH" | "RPUSH" | "LPUSHX" | "RPUSHX", _, ref elements @ ..] => {
                elements.iter().for_each(|element| self.push(key, end, element));
                one(all.len() + elements.len())
            }
            ["LPOP" | "RPOP", _] => or_nil(self.pop(key, end)?),
            ["BLPOP" | "BRPOP" | "LMPOP" | "BLMPOP", .., last] => {
                let taken = self.pop(key, if words[0].contains('M') { last } else { end })?;
                taken.map_or(one("nil"), |element| Ok(vec![key.to_owned(), element]))
            }
            ["RPOPLPUSH" | "BRPOPLPUSH", _, to, ..] => self.list(&["LMOVE", key, to, "RIGHT", "LEFT"]),
            ["LMOVE" | "BLMOVE", _, to, from_end, to_end, ..] => {
                let Some(element) = self.pop(key, from_end)? else { return one("nil") };
                self.all(to, Type::List)?;
                (self.push(to, to_end, &element), one(&element)).1
            }
            ["LSET", _, "0", element] => {
                (self.put(key, Type::List, &all.first().ok_or("ERR")?.0, element), one("OK")).1
            }
            ["LREM", _, "0", element] => one(remove(self, &|_, other| other == element)),
            ["LTRIM", _, "1", "-1"] => (remove(self, &|at, _| at == 0), one("OK")).1,
            ["LINSERT", _, "AFTER", pivot, element] => {
                let Some(at) = all.iter().position(|it| it.1 == pivot) else { return one(-1) };
                let position = |at: usize| all.get(at).map(|it| it.0.parse::<i128>().unwrap());
                let low = position(at).unwrap();
                self.put_at(key, position(at + 1).map_or(low + (1 << 20), |high| low.midpoint(high)), element);
                one(all.len() + 1)
            }
            _ => panic!("{words:?} is not specified"),
        }
    }

    /// How far the group `g` has come on any side, and which entries it has read or skipped on any.
    pub(super) fn progress(&self, key: &str) -> Option<(String, BTreeSet<u32>)> {
        let each = self.cell(key, Type::Group, "g").into_iter();
        let each =
            each.filter_map(|it| if let Content::Progress(last, read) = it.what { Some((last, read)) } else { None });
        each.reduce(|x, y| (x.0.max(y.0), &x.1 | &y.1))
    }

    pub(super) fn unread(&self, key: &str) -> Vec<Fact> {
        let read = self.progress(key).unwrap_or_default().1;
        self.visible(key)
            .into_iter()
            .filter(|it| it.of == Type::Stream && it.name != STATE && !read.contains(&it.id))
            .collect()
    }

    pub(super) fn advance(&mut self, key: &str, last: String, read: BTreeSet<u32>) {
        self.write(key, |side| {
            side.replace(side.cell(key, Type::Group, "g"));
            side.make(key, Type::Group, "g", Content::Progress(last, read));
        });
    }

    /// There is one group `g`, with one consumer `c`. Its other cells are its pending entries.
    fn stream(&mut self, words: &[&str]) -> Reply {
        let key = first_key(words);
        let ids: Vec<String> =
            self.all(key, Type::Stream)?.into_iter().map(|(id, _)| id).filter(|id| id != STATE).collect();
        let (group, has_consumer) = (self.progress(key), !self.cell(key, Type::Group, "c").is_empty());
        let (exists, [kept, deleted]) = (self.exists(key), self.greatest(key, Type::Stream, STATE));
        // A group that has outlived its stream keeps the last id.
        let last = ids.last().cloned().max(Some(kept)).max(group.clone().filter(|_| !exists).map(|it| it.0)).unwrap();
        let keep = |side: &mut Self, last: &str, deleted: &str| {
            side.put(key, Type::Stream, STATE, &format!("{last} {deleted}"))
        };
        let pending: Vec<String> = self.names(key, Type::Group).into_iter().filter(|name| name.len() > 1).collect();
        let id_of = |name: &String| name.trim_start_matches('0').to_owned();
        let shown = |side: &Self, name: &String| -> Vec<String> {
            side.siblings(key, Type::Stream, name)
                .into_iter()
                .flat_map(|it| [id_of(name), "f".to_owned(), it.text])
                .collect()
        };
        let unread: BTreeSet<String> = self.unread(key).into_iter().map(|fact| fact.name).collect();
        let remove =
            |side: &mut Self, of, names: &[String]| if names.is_empty() { 0 } else { side.remove(key, of, names) };
        match *words {
            ["XRANGE", ..] => Ok(ids.iter().flat_map(|id| shown(self, id)).collect()),
            ["XLEN", _] => one(ids.len()),
            ["XADD", _, id, "f", value] => {
                if entry(id) <= last {
                    return Err("ERR");
                }
                (self.put(key, Type::Stream, &entry(id), value), one(id)).1
            }
            ["XDELEX", .., id] if !ids.contains(&entry(id)) => one(-1),
            ["XDELEX", .., id] => self.stream(&["XDEL", key, id]),
            ["XACKDEL", .., id] if group.is_none() || !pending.contains(&entry(id)) => one(-1),
            ["XACKDEL", .., id] => {
                self.stream(&["XACK", key, "g", id])?;
                self.stream(&["XDEL", key, id]).and(one(1))
            }
            ["XDEL", _, id] if !ids.contains(&entry(id)) => one(0),
            ["XDEL", _, id] => {
                (keep(self, &last, &deleted.max(entry(id))), one(self.remove(key, Type::Stream, &[entry(id)]))).1
            }
            ["XTRIM", ..] if ids.len() < 2 => one(0),
            ["XTRIM", _, "MAXLEN", "1"] => {
                (keep(self, &last, &deleted), one(remove(self, Type::Stream, &ids[..ids.len() - 1]))).1
            }
            ["XSETID", _, id] if (!exists && group.is_none()) || Some(&entry(id)) < ids.last().max(Some(&deleted)) => {
                Err("ERR")
            }
            ["XSETID", _, id] => (keep(self, &entry(id), &deleted), one("OK")).1,
            ["XGROUP", "CREATE", ..] if group.is_some() => Err("BUSYGROUP"),
            ["XINFO" | "XGROUP", what, ..] if what != "CREATE" && !exists && group.is_none() => Err("ERR"),
            ["XINFO", ..] => Ok(group.map(|_| unread.len().to_string()).into_iter().collect()),
            ["XGROUP", "DESTROY", ..] | ["XACK", ..] if group.is_none() => one(0),
            _ if group.is_none() && words[1] != "CREATE" => Err("NOGROUP"),
            ["XGROUP", "CREATE" | "SETID", _, _, from, ..] => {
                if !exists && group.is_none() {
                    keep(self, "", "");
                }
                let skipped = self.visible(key).into_iter().filter(|fact| fact.of == Type::Stream && from == "$");
                let last = if from == "$" { last } else { String::new() };
                (self.advance(key, last, skipped.map(|fact| fact.id).collect()), one("OK")).1
            }
            ["XGROUP", "DESTROY", ..] => (self.remove(key, Type::Group, &self.names(key, Type::Group)), one(1)).1,
            ["XGROUP", "CREATECONSUMER", ..] if has_consumer => one(0),
            ["XGROUP", "CREATECONSUMER", ..] => (self.deliver(key, &[], false), one(1)).1,
            ["XGROUP", "DELCONSUMER", ..] => {
                (self.remove(key, Type::Group, &[&pending[..], &["c".to_owned()]].concat()), one(pending.len())).1
            }
            ["XPENDING", ..] => one(pending.len()),
            ["XACK", _, _, id] => one(self.remove(key, Type::Group, &[entry(id)])),
            ["XREADGROUP", _, _, _, "COUNT", count, ..] => {
                let names: Vec<String> = unread.into_iter().take(int(count) as usize).collect();
                let reply: Vec<String> = names.iter().flat_map(|name| shown(self, name)).collect();
                if let (Some(newest), Some((last, mut read))) = (names.last(), group) {
                    read.extend(names.iter().flat_map(|name| self.cell(key, Type::Stream, name)).map(|fact| fact.id));
                    self.advance(key, last.max(newest.clone()), read);
                }
                self.deliver(key, &names, has_consumer);
                if reply.is_empty() { one("nil") } else { Ok([vec![key.to_owned()], reply].concat()) }
            }
            [command @ ("XCLAIM" | "XAUTOCLAIM"), .., id, "JUSTID"] => {
                let named = pending.into_iter().filter(|name| command == "XAUTOCLAIM" || *name == entry(id));
                let (claimed, gone): (Vec<_>, Vec<_>) = named.partition(|name| ids.contains(name));
                self.deliver(key, &claimed, has_consumer);
                remove(self, Type::Group, &gone);
                let [claimed, gone] = [claimed, gone].map(|names| names.iter().map(id_of).collect::<Vec<_>>());
                Ok(if command == "XCLAIM" { claimed } else { [vec!["0-0".to_owned()], claimed, gone].concat() })
            }
            _ => panic!("{words:?} is not specified"),
        }
    }

    fn deliver(&mut self, key: &str, entries: &[String], has_consumer: bool) {
        entries.iter().for_each(|name| self.put(key, Type::Group, name, ""));
        // A consumer's time of its last attempt is written at most every 50 ms.
        let [seen_ms] = self.greatest(key, Type::Group, "c");
        if !entries.is_empty() || !has_consumer || self.moment.wall_ms.abs_diff(int(&seen_ms) as u64) >= 50 {
            self.put(key, Type::Group, "c", &self.moment.wall_ms.to_string());
        }
    }
}
