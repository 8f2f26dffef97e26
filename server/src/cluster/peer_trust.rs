//! Decides which peers a node trusts with its data.
//!
//! A peer has a certificate, or [proves](crate::cluster::peer::proof) a secret. A joining node proves `--cluster-secret`, or else a password.
//! Members prove a key from the cluster metadata, so that a change of passwords does not split them.

use std::net::IpAddr;

use replica::{Capabilities, Decisions, NodeId};
use sha2::{Digest as _, Sha256};

use crate::access::hash_password;
use crate::cluster::ClusterState;
use crate::cluster::peer::proof::{MAX_SECRETS, Secret};

/// The name in the cluster metadata that says that no member has release 0.6.0, which proves nothing.
const ALL_MEMBERS_PROVE: &[u8] = b"all-members-prove";

/// The remedy for a peer that has proved no secret.
pub(crate) const SHARE_A_SECRET: &str = "give the joining node the cluster's current password as --requirepass, or both nodes one --cluster-secret or certificates";

pub(super) fn has_members_without_proofs(decisions: &Decisions) -> bool {
    decisions.of(ALL_MEMBERS_PROVE).next().is_none()
}

impl ClusterState {
    /// Returns the secrets that this node proves to a peer, and accepts from one.
    pub(crate) fn peer_secrets(&self) -> Vec<Secret> {
        let mut secrets = Vec::new();
        self.cluster(|cluster| {
            // Clients get seals of this secret, so the members' key is derived from it.
            for secret in cluster.decisions().of(SECRET) {
                secrets.push(Sha256::new().chain_update("peer key").chain_update(secret).finalize().to_vec());
            }
        });
        // An ACL file has only the hashes of its passwords, so the hash is the secret.
        match &self.options.cluster_secret {
            Some(secret) => secrets.push(hash_password(secret.as_bytes()).into_bytes()),
            None => secrets.extend(self.acl.administrator_hashes().into_iter().map(String::into_bytes)),
        }
        secrets.truncate(MAX_SECRETS);
        secrets
    }

    /// Returns whether a peer needs a certificate or a proof, even on this machine or with `--unprotected`.
    pub(crate) fn requires_proof(&self) -> bool {
        self.options.cluster_secret.is_some() || !self.acl.is_open()
    }

    /// Returns whether the cluster may still have a member of release 0.6.0.
    pub(crate) fn may_have_members_without_proofs(&self) -> bool {
        self.cluster(|cluster| has_members_without_proofs(cluster.decisions()))
    }

    /// Returns whether a caller of release 0.6.0 is a member that awaits its upgrade. It is known only by its id and address.
    pub(crate) fn is_member_without_proofs(&self, caller: NodeId, from: IpAddr) -> bool {
        if !self.may_have_members_without_proofs() {
            return false;
        }
        let view = self.view();
        match view.members.current().find(|(member, _)| **member == caller) {
            Some((_, member)) => member.peer_address.ip() == from || from.is_loopback() || self.options.unprotected,
            // The seed of a joining node calls back before the member list has arrived.
            None => self.is_yet_to_join() && self.peers.has_link(caller),
        }
    }

    /// Ends the trust in callers without proofs for good, once every member has been upgraded.
    pub(crate) fn close_to_peers_without_proofs(&self) {
        if !self.may_have_members_without_proofs() || self.is_yet_to_join() {
            return;
        }
        let upgraded = self.peers.having(Capabilities::PEER_PROOFS);
        if self.view().members.current().all(|(member, _)| *member == self.id || upgraded.contains(member)) {
            // If the metadata is full, the next heartbeat tries again.
            self.with_cluster(|cluster, _, out| _ = cluster.decide(ALL_MEMBERS_PROVE, Some(b""), out));
        }
    }
}

/// The secret's name in the cluster metadata.
pub(crate) const SECRET: &[u8] = b"secret";

impl ClusterState {
    /// Returns whether clients from this address are refused. Without a password or `--unprotected`, only loopback is
    /// allowed.
    #[must_use]
    pub(crate) fn is_closed_to(&self, from: IpAddr) -> bool {
        !from.to_canonical().is_loopback() && self.is_local_only()
    }

    /// Returns whether only clients on this machine are served.
    pub(crate) fn is_local_only(&self) -> bool {
        self.acl.is_open() && !self.options.unprotected && self.options.protected_mode != Some(false)
    }
}
