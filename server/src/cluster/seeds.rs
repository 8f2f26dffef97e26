//! Finds a member at the `--join` addresses, or finds that this node must found the cluster.
//!
//! A new node that is one of its own seeds founds the cluster if all the others answer, none is a member, and it has the lowest id.
//! A silent seed may be a member, so no timeout leads to a cluster. Only a name that lists no other node may, after
//! `--found-alone-after`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use replica::NodeId;
use tokio::time::{Instant, sleep};

use crate::base::error::Error;
use crate::base::net::address::Place;
use crate::cluster::dial::{DialledNode, dial};
use crate::cluster::discover::resolve;
use crate::cluster::listen::probe_error;
use crate::cluster::peer::handshake::Hello;
use crate::cluster::peer::lane::Lane;
use crate::cluster::peer::{REDIAL_TIME, REFUSAL_GRACE_TIME};
use crate::cluster::{ClusterState, slots};

/// How long a node looks for a member.
const JOIN_TIME: Duration = Duration::from_secs(10);
/// How long a new node that is one of several seeds waits for the others.
const FOUNDING_TIME: Duration = Duration::from_secs(300);
/// The least wait before a founding. Members that are no seeds dial a silent seed every second.
const LISTEN_TIME: Duration = Duration::from_secs(3);
/// A round that took longer founds nothing, because its answers are stale.
const MAX_ROUND_TIME: Duration = Duration::from_secs(5);
/// How long a node that has answered a possible founder leaves the founding to it. This outlasts that node's round.
const DEFERRAL_TIME: Duration = Duration::from_secs(10);

pub(crate) enum Found {
    /// A member, and the address at which it answered.
    Member(NodeId, SocketAddr),
    /// The seeds have no cluster, and leave its founding to this node.
    NoCluster,
    /// The name lists only this node, which has a cluster of its own.
    OwnCluster,
}

/// Records a handshake that this node is about to answer.
pub(super) fn note_caller(node: &ClusterState, hello: &Hello) {
    // One name for all nodes may not lead to the caller yet. A caller that is missing from a list only joins.
    let may_found = hello.node < node.id && node.options.seeds().count() == 1;
    if may_found || hello.cluster.0.is_some() {
        *node.membership.deferred_at.lock() = Some(Instant::now());
    }
}

fn is_deferring(node: &ClusterState) -> bool {
    let deferred_at = node.membership.deferred_at.lock();
    deferred_at.is_some_and(|at| at.elapsed() < DEFERRAL_TIME)
}

/// Dials the seeds until one is a member, or this node must found the cluster. It must do that before it answers another handshake.
pub(crate) async fn find(node: &ClusterState) -> Result<Found, Error> {
    let began = Instant::now();
    let mut logged_at = began;
    let mut refused_since = None;
    let mut alone_since = None;
    loop {
        // A name may resolve differently in the next round.
        let mut round = Round::new();
        if let Some(member) = round.dial_all(node).await? {
            return Ok(member);
        }
        if round.makes_founder(node) && began.elapsed() > LISTEN_TIME {
            return Ok(Found::NoCluster);
        }
        let has_other_seeds = round.failure.is_some() || !round.newcomers.is_empty();
        let is_single = round.has_met_itself && node.view().members.nodes.len() == 1;
        let is_alone = is_single && !has_other_seeds && node.options.has_one_seed_name();
        if is_alone && !node.is_yet_to_join() {
            return Ok(Found::OwnCluster);
        }
        let time_alone = if is_alone { time_to_found_alone(node) } else { None };
        match time_alone {
            Some(time) if alone_since.get_or_insert_with(Instant::now).elapsed() > time => return Ok(Found::NoCluster),
            Some(_) => {}
            None => alone_since = None,
        }
        let awaits_founding = is_single && (has_other_seeds || time_alone.is_some());
        let error = round.into_error(node);
        if is_refusal(&error) {
            if refused_since.is_none() {
                // Log now: a former member may continue with the nodes that it knows, and cancel this search.
                tracing::warn!("{error}");
            }
            if refused_since.get_or_insert_with(Instant::now).elapsed() > REFUSAL_GRACE_TIME {
                return Err(error);
            }
        } else if began.elapsed() > if awaits_founding { FOUNDING_TIME } else { JOIN_TIME } {
            return Err(error);
        } else if awaits_founding && logged_at.elapsed() > JOIN_TIME / 2 {
            logged_at = Instant::now();
            tracing::warn!("waiting for a member, or for all seeds of a new cluster: {error}");
        }
        sleep(REDIAL_TIME).await;
    }
}

/// Returns how long a new node must be the only one under its seeds' name before it founds a cluster, if it may.
fn time_to_found_alone(node: &ClusterState) -> Option<Duration> {
    if node.membership.join.brought_keys_in_one_slot.is_some() || is_deferring(node) {
        return None;
    }
    let seconds = if node.options.replicas == 1 { Some(0) } else { None };
    node.options.found_alone_after.or(seconds).map(|seconds| Duration::from_secs(seconds).max(LISTEN_TIME))
}

fn is_refusal(error: &Error) -> bool {
    matches!(error, Error::Refused(..) | Error::IdInUse(..))
}

/// Returns the number of nodes that found a cluster together. One name for several may not list them all yet.
fn founding_nodes(node: &ClusterState) -> usize {
    if node.options.seeds().count() > 1 { 2 } else { usize::from(node.options.replicas).max(2) }
}

/// The answers to dialling every address of every seed once.
struct Round {
    began: Instant,
    has_met_itself: bool,
    /// The nodes that have yet to join a cluster, and the address of one.
    newcomers: BTreeSet<NodeId>,
    newcomer_address: Option<SocketAddr>,
    /// The reason why some seed is unknown. A refusal is preferred.
    failure: Option<Error>,
}

impl Round {
    fn new() -> Self {
        Self {
            began: Instant::now(),
            has_met_itself: false,
            newcomers: BTreeSet::new(),
            newcomer_address: None,
            failure: None,
        }
    }

    fn note_failure(&mut self, why: Error) {
        if !self.failure.as_ref().is_some_and(is_refusal) {
            self.failure = Some(why);
        }
    }

    async fn dial_all(&mut self, node: &ClusterState) -> Result<Option<Found>, Error> {
        let resolved = join_all(node.options.seeds().map(resolve)).await;
        self.began = Instant::now();
        for addresses in resolved {
            match addresses {
                Ok(addresses) => {
                    if let Some(member) = self.dial_seed(node, &addresses).await? {
                        return Ok(Some(member));
                    }
                }
                Err(why) => self.note_failure(why),
            }
        }
        Ok(None)
    }

    async fn dial_seed(&mut self, node: &ClusterState, addresses: &[SocketAddr]) -> Result<Option<Found>, Error> {
        let own = node.peer_address();
        let has_own_family = addresses.iter().any(|address| address.is_ipv4() == own.is_ipv4());
        for &address in addresses {
            if address == own {
                self.has_met_itself = true;
                continue;
            }
            match dial(address, node, Lane::Bulk).await {
                Ok(other) if other.is_member => match check_joinable(node, &other, address).await {
                    Ok(()) => return Ok(Some(Found::Member(other.node, address))),
                    Err(why @ (Error::OtherSlots { .. } | Error::OwnKeys(_))) => return Err(why),
                    Err(why) => self.note_failure(why),
                },
                Ok(other) => {
                    self.newcomers.insert(other.node);
                    self.newcomer_address = Some(address);
                }
                Err(Error::JoinsItself(_)) => self.has_met_itself = true,
                // A name such as `localhost` also has an IPv6 address, at which a node on IPv4 does not listen.
                Err(Error::Join(..)) if has_own_family && address.is_ipv4() != own.is_ipv4() => {}
                Err(why) => self.note_failure(why),
            }
        }
        Ok(None)
    }

    fn makes_founder(&self, node: &ClusterState) -> bool {
        let is_new = node.is_yet_to_join() && node.membership.join.brought_keys_in_one_slot.is_none();
        let have_all_answered = self.failure.is_none() && self.newcomers.len() + 1 >= founding_nodes(node);
        let is_first = self.newcomers.iter().all(|other| node.id < *other) && !is_deferring(node);
        is_new && self.has_met_itself && have_all_answered && is_first && self.began.elapsed() < MAX_ROUND_TIME
    }

    fn into_error(self, node: &ClusterState) -> Error {
        let seeds = node.options.seeds().map(Place::to_string).collect::<Vec<_>>().join(",");
        let found = self.newcomers.len() + 1;
        let needed = founding_nodes(node);
        match (self.failure, self.newcomer_address) {
            (Some(why), _) => why,
            (None, Some(_)) if self.has_met_itself && found < needed => {
                let why = format!("{seeds} leads to {found} nodes, and a new cluster needs {needed} (--replicas)");
                Error::Setting("--join".to_owned(), why)
            }
            (None, Some(_)) if node.options.seeds().count() > 1 && is_deferring(node) => {
                let why =
                    format!("none of {seeds} has a cluster, but a member of one calls this node: add that member");
                Error::Setting("--join".to_owned(), why)
            }
            (None, Some(address)) => Error::JoinsOthers(address),
            (None, None) => Error::JoinsItself(seeds),
        }
    }
}

async fn check_joinable(node: &ClusterState, other: &DialledNode, address: SocketAddr) -> Result<(), Error> {
    // Such a cluster brings home the keys that turn up in other slots than its own.
    let takes_any_slots = slots::peer_has_default_policy(other.capabilities);
    let has_rules = node.membership.join.had_slot_rules || slots::peer_has_rules(other.capabilities);
    match node.membership.join.brought_keys_in_one_slot {
        Some(are_one) if !takes_any_slots && are_one != slots::peer_is_one_slot(other.capabilities) => {
            Err(Error::OtherSlots { address, are_one })
        }
        Some(_) if !node.options.bring_keys => Err(Error::OwnKeys(address)),
        Some(_) if !takes_any_slots && has_rules => {
            let why = "this node or the cluster has ONESLOT buckets or has moved keys between slots, so their keys would be in different slots: start this node with an empty directory, and copy its keys with `dotted backup` and `dotted restore --replace`";
            Err(Error::Setting("--bring-keys".to_owned(), why.to_owned()))
        }
        // If the member is unreachable at its advertised address, this node would join and then hear nothing.
        _ => match other.peer_address.filter(|advertised| *advertised != address) {
            Some(advertised) => probe_error(advertised)
                .await
                .map_or(Ok(()), |why| Err(Error::OutOfReach { dialled: address, place: advertised, why })),
            None => Ok(()),
        },
    }
}
