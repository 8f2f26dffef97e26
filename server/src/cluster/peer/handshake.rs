//! The peer handshake: two nodes exchange their cluster ids, node ids, protocol versions and capabilities.
//!
//! ```text
//! dialler:  "DOTTED" form:u8 | frame(Hello, clock, nonce)
//! listener: frame(Reply::Challenge(nonce))
//! dialler:  frame(proofs)
//! listener: frame(Reply, salt:u64, peer address, clock, proof)
//! ```
//!
//! The two frames in the middle are left out with certificates, and with release 0.6.0, which has no [proofs](super::proof).
//!
//! The handshake format never changes, so that any two releases can compare versions: fields are only appended, and
//! unknown ones are skipped. Both nodes then use the newest version that they share, so a node can be upgraded as long
//! as its peers speak one of its versions. Capabilities are bits. One is used on a link only if both ends have it, and
//! unknown ones are ignored.

use std::net::SocketAddr;

use replica::{Capabilities, ClusterId, Incarnation, NodeId};
use serde::{Deserialize, Serialize};

use crate::cluster::peer::lane::Lane;

pub(crate) const MAGIC: &[u8; 6] = b"DOTTED";
/// The handshake format. (1 to 8 were protocol versions that each had their own.)
pub(crate) const FORMAT: u8 = 9;

/// The start of the refusal of another cluster, in every release.
pub(crate) const OTHER_CLUSTER: &str = "one node belongs to cluster";

/// An inclusive range of protocol versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// The oldest.
    pub oldest: u16,
    /// The newest.
    pub newest: u16,
}

impl Versions {
    /// The versions that this build speaks.
    pub const OURS: Self = Self { oldest: 11, newest: 11 };

    /// Returns the newest version in both ranges.
    #[must_use]
    pub fn common(self, other: Self) -> Option<u16> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }
}

/// The handshake message of the dialling node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Its protocol versions.
    pub versions: Versions,
    /// Its capabilities.
    pub capabilities: Capabilities,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its id.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Its advertised peer address.
    pub peer_address: SocketAddr,
    /// The lane that this connection carries.
    pub lane: Lane,
}

/// The handshake message of the accepting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// Its protocol versions.
    pub versions: Versions,
    /// Its capabilities.
    pub capabilities: Capabilities,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its id.
    pub node: NodeId,
}

/// The reply to a [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The connection is accepted.
    Welcome(Welcome),
    /// The connection is refused, for this reason.
    Refused(String),
    /// The dialling node must stop: its id is in use by another process, or it is no longer a member.
    InUse(String),
    /// The dialling node must send its proofs for this nonce. Another reply follows.
    Challenge(uuid::Uuid),
}

/// Returns the reason if two nodes are incompatible.
pub(crate) fn incompatibility(
    theirs: Versions,
    capabilities: Capabilities,
    their_cluster: ClusterId,
    our_cluster: ClusterId,
) -> Option<String> {
    if Versions::OURS.common(theirs).is_none() {
        let ours = Versions::OURS;
        let Versions { oldest, newest } = theirs;
        return Some(format!(
            "it speaks versions {oldest} to {newest} of the peer protocol, this node {} to {}: upgrade through an intermediate release",
            ours.oldest, ours.newest
        ));
    }
    if !capabilities.has(Capabilities::REQUIRED) {
        return Some("one node runs a release before 0.6.0: upgrade all nodes to 0.6.0 first, or stop them all before you start the first of this release".to_owned());
    }
    (!our_cluster.may_meet(their_cluster)).then(|| {
        format!(
            "{OTHER_CLUSTER} {their_cluster}, the other to {our_cluster}: only a node with an empty data directory can join"
        )
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::{Hello, Versions, incompatibility};
    use crate::cluster::peer::frame::{encode, read_handshake};
    use crate::cluster::peer::lane::Lane;
    use replica::{Capabilities, ClusterId, Incarnation, NodeId};
    use serde::{Deserialize, Serialize};
    use uuid::Uuid;

    pub(crate) fn hello() -> Hello {
        Hello {
            versions: Versions { oldest: 9, newest: 11 },
            capabilities: Capabilities(0b101),
            cluster: ClusterId(Some(Uuid::from_u128(1))),
            node: NodeId(Uuid::from_u128(2)),
            incarnation: Incarnation(3),
            peer_address: ([127, 0, 0, 1], 17_001).into(),
            lane: Lane::Requests,
        }
    }

    #[test]
    fn negotiation_picks_the_newest_common_protocol_version() {
        let versions = |oldest, newest| Versions { oldest, newest };
        assert_eq!(versions(9, 9).common(versions(9, 10)), Some(9));
        assert_eq!(versions(9, 10).common(versions(10, 12)), Some(10));
        assert_eq!(versions(9, 9).common(versions(10, 12)), None);
    }

    #[test]
    fn cluster_or_version_mismatch_is_refused_with_a_reason() {
        let [one, other] = [1, 2].map(|n| ClusterId(Some(Uuid::from_u128(n))));
        assert_eq!(incompatibility(Versions::OURS, Capabilities::REQUIRED, one, one), None);
        assert_eq!(incompatibility(Versions::OURS, Capabilities::REQUIRED, ClusterId(None), one), None);
        assert!(incompatibility(Versions::OURS, Capabilities::REQUIRED, one, other).unwrap().contains("cluster"));
        assert!(
            incompatibility(Versions { oldest: 77, newest: 78 }, Capabilities::REQUIRED, one, one)
                .unwrap()
                .contains("77 to 78")
        );
        let of_0_5 = Capabilities((1 << 45) - 1);
        assert!(
            incompatibility(Versions::OURS, of_0_5, one, one).unwrap().contains("upgrade all nodes to 0.6.0 first")
        );
    }

    /// A later release may append fields to its handshake.
    #[tokio::test]
    async fn unknown_trailing_fields_of_a_hello_are_ignored() {
        #[derive(Serialize, Deserialize)]
        struct Later {
            hello: Hello,
            more: Vec<String>,
        }
        let later = Later { hello: hello(), more: vec!["something new".to_owned()] };
        let (read, _) = read_handshake::<Hello>(&mut &encode(&later)[..]).await.unwrap();
        assert_eq!(read, hello());
    }
}
