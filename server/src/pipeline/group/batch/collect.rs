//! Collects a batch from a connection's input. A command that fails any check ends the batch, and gets its error alone.

use std::sync::Arc;

use replica::{ByteString, Locality, PartitionId, Request};
use xxhash_rust::xxh3::xxh3_64;

use crate::base::resp::{Protocol, Reply, Scan, Scanner};
use crate::cluster::quorums::Quorums;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::connection::line;
use crate::pipeline::dispatch::authorize::check_quietly;
use crate::pipeline::group::batch::wire::Header;
use crate::pipeline::group::call::Agreement;
use crate::pipeline::group::{Group, Work};
use crate::pipeline::limits::check_name;
use crate::pipeline::session::{Replies, Session};
use crate::pipeline::spec::effects::{PATCHES, has_condition};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::{find, resolve};
use crate::pipeline::spec::route::Rounds;
use crate::pipeline::spec::{Command, Handler, KeyList, KeySpec};

/// The most bytes of commands. With more, a delta would often be too large for the core's fast path.
const MAX_BYTES: usize = 8 * 1024;
/// The first capacity for the commands.
const USUAL_COMMANDS: usize = 32;
/// The value of `cross-slot-transactions` with which every transaction that writes keeps its keys together.
const GATHER: u64 = 2;

/// The place of a command in a batch, and what becomes of it if the coordinator fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Read,
    /// It only sets a TTL. Like a read it may execute twice, so it fits beside any write.
    SetsTtl,
    RetryableWrite,
    /// A write that must not execute twice.
    OtherWrite,
    Multi,
    Queued,
    Exec,
}

/// A command of a batch.
pub(crate) struct Part {
    pub(crate) command: &'static Command,
    pub(crate) stats_index: u16,
    pub(crate) role: Role,
    /// Its end in the input, from the start of the batch.
    pub(crate) end: usize,
}

/// A batch on its client's node.
pub(crate) struct Batch {
    pub(crate) header: Header,
    pub(crate) partition: PartitionId,
    /// Whether it has a decision that needs a majority, and so is one.
    pub(crate) decides: bool,
    pub(crate) parts: Vec<Part>,
    /// The commands as they are sent. Only a script's differ from the input.
    pub(crate) text: Vec<u8>,
    first_key: Vec<u8>,
}

/// Returns whether a batch may begin with this command. A read needs none, because it can use this node's copy.
#[inline]
pub(crate) fn may_begin(arguments: &Arguments<'_>) -> bool {
    find(arguments.get(0)).is_some_and(|command| command.has(Flags::WRITE) || command.name == "MULTI")
}

impl Batch {
    /// Returns whether nothing in a session or on its node needs to see each command by itself.
    pub(crate) fn is_allowed(session: &Session, node: &Host) -> bool {
        let is_ordinary = session.is_authenticated
            && session.transaction.is_none()
            && session.watched.is_empty()
            && session.replies == Replies::On
            && session.touches_keys
            && session.quorums == Quorums::default()
            && !session.monitors
            && !session.only_subscribes();
        let delays_commands = node.pause.holds().is_some()
            || node.slots.is_moving()
            || node.awaits_eviction()
            || node.memory.awaits_checkpoint();
        let checks_commands = node.rooms.is_monitored()
            || node.out_of_memory().is_some()
            || node.storage.losses.awaits_operator()
            || node.config.max_value_bytes.get() < MAX_BYTES as u64;
        is_ordinary && !delays_commands && !checks_commands
    }

    /// Collects the commands at the start of `input`. Unless `may_run_alone` is set, it takes only plain writes.
    pub(crate) fn collect(input: &[u8], may_run_alone: bool, session: &Session, node: &Arc<Host>) -> Option<Self> {
        let mut draft = Draft::new(input.len().min(MAX_BYTES), session, node);
        let mut scanner = Scanner::default();
        // The longest start of the batch that has only plain writes, and the longest that ends outside a transaction.
        let mut plain = Progress::default();
        let mut whole = Progress::default();
        let window = &input[..input.len().min(MAX_BYTES)];
        while let rest = &window[draft.progress.input_bytes..]
            && let Ok(Scan::Command { len }) = scanner.scan(rest)
            && draft.add(&Arguments::new(&scanner, rest), &rest[..len]).is_some()
        {
            if !draft.progress.header.runs_alone {
                plain = draft.progress;
            } else if !may_run_alone {
                break;
            }
            if draft.transaction.is_none() {
                whole = draft.progress;
            }
        }
        // The rest of the input waits for a batch that runs alone. With at most half left each time, the round trips stay few.
        let takes_most = 2 * whole.input_bytes >= input.len();
        draft.finish(if may_run_alone && takes_most { whole } else { plain })
    }

    /// Returns the number of its commands, where a transaction counts as one.
    pub(crate) fn operations(&self) -> usize {
        self.parts.iter().filter(|part| !matches!(part.role, Role::Multi | Role::Queued)).count()
    }

    /// Returns the length in the input of its first commands.
    pub(crate) fn input_bytes(&self, commands: usize) -> usize {
        self.parts[..commands].last().map_or(0, |part| part.end)
    }

    pub(crate) fn to_request(&self, session: &Session, node: &Host) -> Box<Request> {
        let mut request =
            Group::new(Work::Batch(self.header, &self.text), &[&self.first_key]).into_request(session, node);
        if self.decides {
            request.quorum.locality = Locality::Cluster;
            Agreement::Decision.require(&mut request);
        }
        request
    }
}

/// The state of a draft after some command. The draft can go back to it.
#[derive(Clone, Copy, Default)]
struct Progress {
    header: Header,
    decides: bool,
    parts: usize,
    input_bytes: usize,
    text_bytes: usize,
}

/// What the commands of an open transaction are.
struct Transaction {
    is_retryable: bool,
    has_write: bool,
    keys: Vec<Vec<u8>>,
}

/// A batch while it is collected.
struct Draft<'p> {
    session: &'p Session,
    node: &'p Arc<Host>,
    progress: Progress,
    /// The partition and the first key.
    home: Option<(PartitionId, Vec<u8>)>,
    /// Whether its writes are retryable, once it has one.
    is_retryable: Option<bool>,
    /// Whether it has one of the [`PATCHES`].
    has_patch: bool,
    parts: Vec<Part>,
    text: Vec<u8>,
    transaction: Option<Transaction>,
    /// The hashes of the keys whose TTLs its retryable commands set.
    keys_with_ttls: Vec<u64>,
}

impl<'p> Draft<'p> {
    fn new(bytes: usize, session: &'p Session, node: &'p Arc<Host>) -> Self {
        let header = Header { is_resp3: session.protocol == Protocol::Resp3, is_blind: true, ..Header::default() };
        Self {
            session,
            node,
            progress: Progress { header, ..Progress::default() },
            home: None,
            is_retryable: None,
            has_patch: false,
            parts: Vec::with_capacity(USUAL_COMMANDS),
            text: Vec::with_capacity(bytes),
            transaction: None,
            keys_with_ttls: Vec::new(),
        }
    }

    /// Adds a command, given also as it stands in the input. With `None` it does not fit, and the draft must go back.
    fn add(&mut self, arguments: &Arguments<'_>, input: &[u8]) -> Option<()> {
        let command = resolve(arguments).ok()?;
        check_quietly(&self.session.user, command, arguments).ok()?;
        if command.keys != KeySpec::Scripted {
            self.note_kind(command, arguments);
        }
        let role = match command.name {
            "MULTI" => self.begin_transaction()?,
            "EXEC" => self.end_transaction()?,
            _ => self.add_keyed(command, arguments)?,
        };
        if command.keys == KeySpec::Scripted {
            self.append_script(arguments)?;
        } else {
            self.text.extend_from_slice(input);
        }

        let end = self.progress.input_bytes + input.len();
        self.parts.push(Part { command, stats_index: command.stats_index_for(arguments), role, end });
        let header = Header { is_retryable: self.is_retryable == Some(true), ..self.progress.header };
        self.progress = Progress {
            header,
            parts: self.parts.len(),
            input_bytes: end,
            text_bytes: self.text.len(),
            ..self.progress
        };
        Some(())
    }

    #[inline]
    fn note_kind(&mut self, command: &Command, arguments: &Arguments<'_>) {
        self.progress.decides |= command.is_decision(arguments, self.node) && self.node.decides_by_majority();
    }

    fn add_keyed(&mut self, command: &Command, arguments: &Arguments<'_>) -> Option<Role> {
        let role = role_of(command, arguments)?;
        let keys = self.keys_at_home(command, arguments)?;
        if self.is_retryable != Some(false) {
            self.order_ttls(role, &keys)?;
        }
        let is_blind = command.has(Flags::BLIND_WRITE) && !has_condition(command, arguments);
        self.has_patch |= PATCHES.contains(&command.name);
        let header = &mut self.progress.header;
        header.is_blind &= is_blind;
        header.adds_data |= command.denies_oom(arguments);

        if let Some(transaction) = &mut self.transaction {
            transaction.is_retryable &= role == Role::RetryableWrite;
            transaction.has_write |= matches!(role, Role::RetryableWrite | Role::OtherWrite);
            for key in keys {
                if transaction.keys.last().is_none_or(|last| last != key) {
                    transaction.keys.push(key.to_vec());
                }
            }
            return Some(Role::Queued);
        }

        // A read or a TTL outlives the failure of a batch that is not retried, so the connection must be able to repeat it.
        match role {
            Role::Read => {
                header.has_reads = true;
                header.runs_alone = true;
            }
            Role::SetsTtl => header.runs_alone |= !*self.is_retryable.get_or_insert(true),
            Role::OtherWrite => {
                header.runs_alone |= !is_blind;
                self.add_write(false)?;
            }
            _ => self.add_write(true)?,
        }
        let needs_one_slot = matches!(command.handler, Handler::OnCoordinator(_)) || role == Role::OtherWrite;
        if keys.len() > 1 && needs_one_slot {
            self.record_need(keys.iter().copied());
        }
        Some(role)
    }

    /// Returns the keys of a command, if they are in the batch's partition and need no request of their own.
    fn keys_at_home<'a>(&mut self, command: &Command, arguments: &Arguments<'a>) -> Option<KeyList<'a>> {
        let Self { session, node, .. } = *self;
        let keys = command.keys_in(arguments).ok()?;
        if keys.is_empty() || !session.needs_no_requests(&keys, node) {
            return None;
        }
        for key in &keys {
            check_name(node, key).ok()?;
            let partition = node.slots.partition_in(session.database, key);
            let (home, _) = self.home.get_or_insert_with(|| (partition, key.to_vec()));
            // A decision that needs no majority must not share the fate of one that does.
            let is_left_to_sides = node.buckets.lets_each_side_decide(key) && command.is_decision(arguments, node);
            if partition != *home || node.has_conditional_quorum(key) || is_left_to_sides {
                return None;
            }
        }
        if node.interests.has_pops() && line::meets_line(command, &keys, session, node) {
            return None;
        }
        Some(keys)
    }

    /// Refuses a write behind a new TTL of its key. The write may create the key, to which a retry would then give that TTL.
    fn order_ttls(&mut self, role: Role, keys: &[&[u8]]) -> Option<()> {
        let mut hashes = keys.iter().map(|key| xxh3_64(key));
        if role == Role::SetsTtl {
            self.keys_with_ttls.extend(hashes);
        } else if role != Role::Read && !self.keys_with_ttls.is_empty() {
            return hashes.all(|hash| !self.keys_with_ttls.contains(&hash)).then_some(());
        }
        Some(())
    }

    fn add_write(&mut self, is_retryable: bool) -> Option<()> {
        if self.progress.decides && !self.has_patch {
            self.is_retryable = Some(false);
            return Some(());
        }
        if *self.is_retryable.get_or_insert(is_retryable) == is_retryable { Some(()) } else { None }
    }

    /// Keeps keys that must share a slot together, should the cluster grow.
    fn record_need<'k>(&self, keys: impl Iterator<Item = &'k [u8]> + Clone) {
        if self.node.records_needs() {
            self.node.note_needed_keys(&self.session.user, keys.map(|key| (self.session.database, key)));
        }
    }

    fn begin_transaction(&mut self) -> Option<Role> {
        if self.transaction.is_some() {
            return None;
        }
        self.transaction = Some(Transaction { is_retryable: true, has_write: false, keys: Vec::new() });
        self.progress.header.runs_alone = true;
        Some(Role::Multi)
    }

    fn end_transaction(&mut self) -> Option<Role> {
        let Transaction { is_retryable, has_write, keys } = self.transaction.take()?;
        // One without writes is retried under rules of its own.
        if !has_write || (keys.len() > 1 && self.node.config.cross_slot.get() != GATHER) {
            return None;
        }
        self.add_write(is_retryable)?;
        if keys.len() > 1 {
            self.record_need(keys.iter().map(Vec::as_slice));
        }
        Some(Role::Exec)
    }

    /// Appends a script or a function as an `EVAL`, which does not depend on the coordinator's cache.
    fn append_script(&mut self, arguments: &Arguments<'_>) -> Option<()> {
        // The commands of a script need its user's permissions, and may make it gather keys and start again.
        if !self.session.user.is_unrestricted() || !self.node.slots.are_one() {
            return None;
        }
        let mut words = arguments.to_kept();
        if self.node.rooms.prepare_script(&mut words, self.node).is_some() || !Arguments::kept(&words).is(0, "EVAL") {
            return None;
        }
        self.note_kind(find(b"EVAL")?, &Arguments::kept(&words));
        Reply::array(words.into_iter().map(|ByteString(word)| Reply::bulk(word)))
            .encode(Protocol::Resp2, &mut self.text);
        if self.text.len() <= MAX_BYTES { Some(()) } else { None }
    }

    /// Returns the batch that the draft was at this point.
    fn finish(mut self, at: Progress) -> Option<Batch> {
        let (partition, first_key) = self.home?;
        // A retry must find an owner with a whole copy, which this node then is.
        let view = self.node.view();
        let is_owner = view.replicas(partition).serving.contains(&view.me);
        let takes_batches = |node| node == view.me || self.node.peers.is_connected(node);
        if at.parts == 0 || !is_owner || !view.coordinator(partition).is_some_and(takes_batches) {
            return None;
        }
        self.parts.truncate(at.parts);
        self.text.truncate(at.text_bytes);
        Some(Batch { header: at.header, partition, decides: at.decides, parts: self.parts, text: self.text, first_key })
    }
}

/// Returns the role of a command outside a transaction, if its handler does the same inside a call as for a client.
fn role_of(command: &Command, arguments: &Arguments<'_>) -> Option<Role> {
    let takes_one_step = if command.keys == KeySpec::Scripted {
        command.has(Flags::WRITE)
    } else {
        !command.has(Flags::IN_TURN) || command.route.rounds == Rounds::Paged || command.is_one_stream_read(arguments)
    };
    if !command.route.fits_batch || !takes_one_step || command.stored_key(arguments).is_some() {
        return None;
    }

    if command.has(Flags::READ_ONLY) {
        Some(Role::Read)
    } else if !command.has(Flags::WRITE) {
        None
    } else if !command.has(Flags::IDEMPOTENT.and(Flags::SETS_TTL)) || has_condition(command, arguments) {
        Some(Role::OtherWrite)
    } else if command.has(Flags::SETS_TTL) {
        Some(Role::SetsTtl)
    } else {
        Some(Role::RetryableWrite)
    }
}
