//! Reads a change feed from all its partitions, for `DOT.CHANGES`, server-sent events and the collections of devices.
//!
//! A read of several pages goes up to a fixed clock first, so that busy keys starve no other. A cursor records which
//! notices its node had heard, so the next blocking call there reads only the partitions that have changed. A key that
//! changes its slot leaves an entry behind, so its reader asks the new partition whether it exists.

mod bases;
mod router;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use replica::{
    Answer, CellKind, Context, FeedGap, FeedPage, FeedPosition, Namespace, Operation, PartitionId, Read, Request,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::access::{Access, User};
use crate::base::resp::Reply;
use crate::cluster::peer::news::Stamp;
use crate::cluster::slots::Footprint;
use crate::feeds::calls::{FeedCall, repairing};
use crate::feeds::cursor::{Cursor, Header};
use crate::feeds::definitions::{Feed, Feeds};
use crate::feeds::reader::bases::Base;
use crate::feeds::routes::Route;
use crate::feeds::short_cursor::ShortCursor;
use crate::feeds::watches::Heard;
use crate::feeds::watching::watch_feed;
use crate::feeds::{self, calls as feed_calls};
use crate::moves::fetch::fetch;
use crate::pipeline::Host;
use crate::pipeline::error::refusal;

pub(crate) const DEFAULT_COUNT: usize = 1_000;
/// A read ends once the keys that it has found are this long in total.
const MAX_KEY_BYTES: usize = 1024 * 1024;
/// The number of partitions that are read at once. It starts small, because the first may have enough.
const FIRST_WAVE: usize = 4;
const LARGEST_WAVE: usize = 256;
/// The least number of changes for which a partition is asked.
const MIN_PAGE: usize = 16;
/// The pause before a partition that has failed is read again.
const RETRY_TIME: Duration = Duration::from_millis(500);
const LONGEST_CURSOR_TIME: Duration = Duration::from_secs(600);
/// A routed reader moves all its positions this often within the feed's retention.
const REFRESHES_PER_RETENTION: u32 = 50;

/// A key that has changed, with its type unless it does not exist.
pub(crate) type Change = (Vec<u8>, Option<CellKind>);

/// Returns the word for the state of a key that has changed.
pub(crate) fn state_of(kind: Option<CellKind>) -> &'static str {
    if kind.is_some() { "changed" } else { "deleted" }
}

/// Returns whether a user may learn of the changes to a key.
pub(crate) fn may_read(user: &User, key: &[u8]) -> bool {
    user.may_access(key, Access::READ)
}

/// Returns whether a later read may succeed after this error.
pub(crate) fn is_transient(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(why) if ["NOQUORUM ", "TRYAGAIN ", "BUSY "].iter().any(|code| why.starts_with(code)))
}

fn is_reset(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(why) if why.starts_with("RESET "))
}

fn reset(why: &str) -> Reply {
    Reply::error(format!("RESET {why}: list the keys again with the cursor '-'"))
}

fn no_feed(prefix: &[u8]) -> Reply {
    let prefix = prefix[..prefix.len().min(128)].escape_ascii();
    Reply::error(format!(
        "NOFEED no bucket with a feed has the keys '{prefix}': DOT.BUCKET SET prefix FEED 7d makes one"
    ))
}

/// Waits until a prefix has a feed that has started, and returns it: the one with this id, if there is one.
pub(crate) async fn started_feed(prefix: &[u8], id: Option<u64>, node: &Host) -> Result<Feed, Reply> {
    let find = |feeds: &Feeds| {
        let started = || feeds.covering(prefix).filter(|feed| feeds.has_started(feed));
        let known = feeds.covering(prefix).find(|feed| feed.id == id && id.is_some());
        known.map_or_else(|| started().next(), |feed| feeds.has_started(feed).then_some(feed)).cloned()
    };
    let missing = |feeds: &Feeds| {
        let (view, id) = (node.view(), feeds.covering(prefix).next()?.id?);
        let mut members = view.members.current().map(|(member, _)| *member);
        members.find(|member| !view.alive.contains(member) && !feeds.declared_by(*member).contains(&id))
    };
    let is_decided =
        |feeds: &Feeds| find(feeds).is_some() || feeds.covering(prefix).next().is_none() || missing(feeds).is_some();
    let mut known = feeds::state(node).known.subscribe();
    let _ = timeout(Duration::from_millis(node.config.timeout_ms.get()), known.wait_for(is_decided)).await;
    let feeds = known.borrow().clone();
    feeds.covering(prefix).next().ok_or_else(|| no_feed(prefix))?;
    find(&feeds).ok_or_else(|| match missing(&feeds).map(|member| node.view().name(member)) {
        Some(name) => Reply::error(format!("TRYAGAIN the feed starts once {name} is back, or removed")),
        None => Reply::error("TRYAGAIN the feed is starting: it is adding the existing keys"),
    })
}

/// A consumer's place in a feed.
pub(crate) struct FeedReader {
    node: Arc<Host>,
    feed: Feed,
    database: Namespace,
    prefix: Vec<u8>,
    cursor: Cursor,
    /// The base of its last short cursor.
    base: Option<Base>,
    /// The partitions that may have changes, in the order in which they are read.
    pending: VecDeque<PartitionId>,
    /// The node's watch of the feed, and the stamp up to which its changes are pending or read.
    watch: Option<(Arc<Heard>, Option<Stamp>)>,
    /// Its place in the feed's router, and the time at which it reads all partitions that have changed.
    route: Option<(Route, Instant)>,
    has_failed: bool,
}

impl FeedReader {
    /// Starts at a cursor, with `-` before all keys, or with `$` now. Only a reader that `follows` can wait for changes.
    pub(crate) async fn open(
        (database, prefix): (Namespace, &[u8]),
        from: &[u8],
        follows: bool,
        node: &Arc<Host>,
    ) -> Result<Self, Reply> {
        let damaged = || Reply::error("BADCURSOR the cursor is damaged: pass it on unchanged, or start with '-'");
        let mut base = None;
        let given = if from == b"-" || from == b"$" {
            None
        } else if let Some(short) = ShortCursor::decode(from) {
            base = Base::load(short.base, node).await?;
            let base =
                base.as_ref().ok_or_else(|| reset("the cursor is past the feed's retention, or has missed a flush"))?;
            Some(short.expand(&base.cursor).ok_or_else(damaged)?)
        } else {
            Some(Cursor::decode(from).ok_or_else(damaged)?)
        };
        let scope = crc32fast::hash(&[&[database.into()], prefix].concat());
        if given.as_ref().is_some_and(|cursor| cursor.header.scope != scope) {
            return Err(Reply::error("BADCURSOR the cursor belongs to another prefix or database"));
        }
        let feed = started_feed(prefix, given.as_ref().map(|cursor| cursor.header.feed_id), node).await?;
        let header =
            Header { feed_id: feed.id.unwrap_or(0), scope, listed_ms: node.clock.now_ms(), ..Header::default() };
        let mut cursor = given.unwrap_or(Cursor { header, ..Cursor::default() });
        cursor.header.watched.take_if(|_| !follows);
        let watch = follows.then(|| (watch_feed(node, &feed.prefix), cursor.header.watched));
        let (node, prefix, pending) = (Arc::clone(node), prefix.to_vec(), VecDeque::new());
        let mut reader =
            Self { node, feed, database, prefix, cursor, base, pending, watch, route: None, has_failed: false };
        reader.check_feed()?;
        if from == b"$" {
            reader.skip_to_now().await?;
        }
        Ok(reader)
    }

    /// Makes a reader that follows several partitions wait for a [router], if one can run. Call it before a read.
    pub(crate) async fn use_router(&mut self) {
        let is_routable = self.database == Namespace::default() && self.partitions().len() > 1;
        let route = if is_routable { router::open(&self.feed.prefix, &self.prefix, &self.node).await } else { None };
        // The stamp of another watch or router makes it read every partition.
        let heard = route.as_ref().map_or_else(|| watch_feed(&self.node, &self.feed.prefix), Route::found);
        self.watch = Some((heard, self.cursor.header.watched));
        self.route = route.map(|route| (route, Instant::now()));
    }

    /// Returns whether it can [sleep](Self::sleep) until its next change.
    pub(crate) fn can_sleep(&self) -> bool {
        self.route.is_some() && self.has_caught_up()
    }

    /// Like [`Self::changed`], and holds only the text of its [cursor](Self::cursor) meanwhile. It must not be cancelled.
    pub(crate) async fn sleep(&mut self, cursor: &str) {
        let Some((route, refresh_at)) = &self.route else { return };
        self.cursor.positions.clear();
        self.pending.shrink_to_fit();
        let _ = timeout_at(*refresh_at, route.changed()).await;
        self.cursor = Cursor::decode_stored(cursor).expect("it has encoded that cursor");
        if route.has_ended() {
            self.use_router().await;
        }
    }

    fn check_feed(&self) -> Result<(), Reply> {
        let feeds = feeds::state(&self.node).known.borrow();
        feeds.covering(&self.prefix).next().ok_or_else(|| no_feed(&self.prefix))?;
        let is_same = feeds.get(&self.feed.prefix).is_some_and(|feed| feed.id == Some(self.cursor.header.feed_id));
        is_same.then_some(()).ok_or_else(|| reset("the cursor belongs to an earlier feed, or to another cluster"))
    }

    pub(crate) fn cursor(&self) -> String {
        self.cursor.encode()
    }

    /// Returns the time after which a consumer is sent a cursor that has moved without a change of its keys. The one that it
    /// has could become too old otherwise.
    pub(crate) fn cursor_time(&self) -> Duration {
        (Duration::from_secs(self.feed.retention_s) / 4).min(LONGEST_CURSOR_TIME)
    }

    /// Returns whether it has read all changes that it knows of.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns the partitions that have its keys, or had them before they changed their slot.
    pub(crate) fn partitions(&self) -> BTreeSet<PartitionId> {
        let known = self.node.slots.known();
        let mut partitions = known.rules().partitions_of_prefix(self.database, &self.prefix);
        partitions.extend(
            known.former_rules().iter().flat_map(|former| former.partitions_of_prefix(self.database, &self.prefix)),
        );
        partitions.extend(self.cursor.positions.keys());
        partitions
    }

    /// Returns the partitions that may have changes of its keys since the last call: all, unless it has a watch.
    fn take_changed(&mut self) -> BTreeSet<PartitionId> {
        let mut changed = BTreeSet::new();
        // Positions that stayed behind for ever would pass the retention.
        let refresh_time = self.cursor_time().max(Duration::from_secs(self.feed.retention_s) / REFRESHES_PER_RETENTION);
        if let Some((route, refresh_at)) = &mut self.route {
            changed = route.take();
            if Instant::now() < *refresh_at {
                return changed;
            }
            *refresh_at = Instant::now() + refresh_time;
        }
        let mut partitions = self.partitions();
        if let Some((heard, known)) = &mut self.watch {
            let stamp = heard.versions.stamp();
            partitions.retain(|partition| heard.versions.has_changed(*partition, *known));
            *known = Some(stamp);
        }
        changed.append(&mut partitions);
        changed
    }

    fn add_pending(&mut self) {
        let mut changed = self.take_changed();
        self.pending.iter().for_each(|partition| _ = changed.remove(partition));
        let next = self.cursor.header.next_partition;
        let (later, earlier): (Vec<_>, Vec<_>) = changed.into_iter().partition(|it| it.number() >= next);
        self.pending.extend(later.into_iter().chain(earlier));
    }

    async fn skip_to_now(&mut self) -> Result<(), Reply> {
        self.add_pending();
        for wave in Vec::from(std::mem::take(&mut self.pending)).chunks(LARGEST_WAVE) {
            let ask = |partition: &PartitionId| feed_calls::send(FeedCall::Clock.to_request(*partition), &self.node);
            let clocks: Vec<Result<Context, Reply>> = join_all(wave.iter().map(ask)).await;
            for (partition, clock) in wave.iter().zip(clocks) {
                let position = self.cursor.positions.entry(*partition).or_default();
                position.seen = clock?;
                position.has_listed = true;
            }
        }
        Ok(())
    }

    /// Returns up to `count` changes of the keys that are `wanted`. It returns none only if it has caught up.
    ///
    /// # Errors
    /// The cursor cannot continue, or a partition is unavailable and the others have no changes.
    pub(crate) async fn read(
        &mut self,
        count: usize,
        wanted: impl Fn(&[u8]) -> bool + Sync,
    ) -> Result<Vec<Change>, Reply> {
        self.read_where(count, |_, key| wanted(key)).await
    }

    /// Like [`Self::read`], and `wanted` also gets the partition of each change.
    async fn read_where(
        &mut self,
        count: usize,
        wanted: impl Fn(PartitionId, &[u8]) -> bool + Sync,
    ) -> Result<Vec<Change>, Reply> {
        self.has_failed = true;
        self.check_feed()?;
        let _pass = self.node.pass(&Footprint::AnyKey(Vec::new()), None).await?;
        self.add_pending();
        let give_up_at = Instant::now() + Duration::from_millis(self.node.config.timeout_ms.get());
        let (mut batch, mut failed, mut width) = (Batch { count, ..Batch::default() }, Vec::new(), FIRST_WAVE);
        while !self.pending.is_empty() && !batch.is_full() && (failed.is_empty() || Instant::now() < give_up_at) {
            let wave: Vec<PartitionId> = self.pending.drain(..width.min(self.pending.len())).collect();
            let room = count - batch.changes.len();
            let each = (2 * room / wave.len()).max(MIN_PAGE).min(room);
            let pages = join_all(wave.iter().map(|partition| self.read_page(*partition, each))).await;
            let mut unread = Vec::new();
            for (partition, page) in wave.into_iter().zip(pages) {
                match page {
                    Err(why) if is_reset(&why) => return Err(why),
                    Err(why) => failed.push((partition, why)),
                    Ok(_) if batch.is_full() => unread.push(partition),
                    Ok(page) => {
                        let taken = batch.take(&page, |key| wanted(partition, key));
                        if !page.advance(self.cursor.positions.entry(partition).or_default(), taken) {
                            self.pending.push_back(partition);
                        }
                    }
                }
            }
            unread.into_iter().rev().for_each(|partition| self.pending.push_front(partition));
            width = (4 * width).min(LARGEST_WAVE);
        }
        self.pending.extend(failed.iter().map(|(partition, _)| *partition));
        self.cursor.header.next_partition = self.pending.front().map_or(0, |partition| partition.number());
        if self.pending.is_empty() {
            self.cursor.header.watched = self.watch.as_ref().and_then(|(_, stamp)| *stamp);
        }
        let error = failed.pop().filter(|_| batch.changes.is_empty());
        self.has_failed = error.is_some();
        error.map_or(Ok(batch.changes), |(_, why)| Err(why))
    }

    async fn read_page(&self, partition: PartitionId, count: usize) -> Result<FeedPage, Reply> {
        let node = &self.node;
        feeds::state(node).reads.fetch_add(1, Relaxed);
        let position: FeedPosition = self.cursor.positions.get(&partition).cloned().unwrap_or_default();
        let call = FeedCall::Read {
            feed: self.feed.prefix.clone().into(),
            keys: (self.database, self.prefix.clone().into()),
            from: (position, self.cursor.header.listed_ms),
            count,
        };
        let mut page: Result<FeedPage, FeedGap> = feed_calls::send(call.to_request(partition), node).await?;
        if page == Err(FeedGap::Ahead) {
            // An owner outside the majority may still have what another has lost in a crash.
            let quorum = repairing(Some(node.view().replicas(partition).owners()));
            page = feed_calls::send(Request { quorum, ..call.to_request(partition) }, node).await?;
        }
        let mut page = page.map_err(|gap| match gap {
            FeedGap::Ahead => reset("the cluster has lost writes that this cursor has seen"),
            _ => reset("the cursor has missed a flush, or a deletion that is past the feed's retention or was trimmed to make room"),
        })?;
        // A key that has changed its slot leaves entries behind, and only its own partition knows whether it exists.
        for change in page.changes.iter_mut().filter(|change| change.kind.is_none()) {
            let name = &change.key.0;
            let home = node.slots.partition_of_stored(name);
            let former_homes = node.slots.known().former_homes(name);
            if former_homes.iter().any(|former| *former != partition) {
                fetch(std::slice::from_ref(name), node).await.map_err(|why| Reply::error(format!("TRYAGAIN {why}")))?;
            }
            if home != partition || !former_homes.is_empty() {
                let request = Request::new(home, name.clone(), Operation::Read(Read::Summary));
                match node.ask(Request { quorum: repairing(None), ..request }).await {
                    Answer::Found(found) => change.kind = found.kind,
                    other => return Err(refusal(&other, node)),
                }
            }
        }
        Ok(page)
    }

    /// Waits until there may be something to read.
    pub(crate) async fn changed(&self) {
        let Some((heard, known)) = self.watch.as_ref().filter(|_| !self.has_failed) else {
            return sleep(RETRY_TIME).await;
        };
        let partitions = self.partitions();
        let signal = heard.signal(partitions.first().copied().filter(|_| partitions.len() == 1));
        loop {
            let notified = signal.notified();
            if !self.has_caught_up() || partitions.iter().any(|it| heard.versions.has_changed(*it, *known)) {
                return;
            }
            notified.await;
        }
    }
}

/// The changes of one read.
#[derive(Default)]
struct Batch {
    count: usize,
    changes: Vec<Change>,
    /// The index of each key in `changes`.
    indexes: HashMap<Vec<u8>, usize>,
    key_bytes: usize,
}

impl Batch {
    fn is_full(&self) -> bool {
        self.changes.len() >= self.count || self.key_bytes >= MAX_KEY_BYTES
    }

    /// Takes changes from the start of a page, and returns their number. A key that it has already is updated.
    fn take(&mut self, page: &FeedPage, wanted: impl Fn(&[u8]) -> bool) -> usize {
        for (taken, change) in page.changes.iter().enumerate() {
            let key = Namespace::split(&change.key.0).1;
            if let Some(index) = self.indexes.get(key) {
                self.changes[*index].1 = change.kind;
            } else if self.is_full() {
                return taken;
            } else if wanted(key) {
                self.key_bytes += key.len();
                self.indexes.insert(key.to_vec(), self.changes.len());
                self.changes.push((key.to_vec(), change.kind));
            }
        }
        page.changes.len()
    }
}
