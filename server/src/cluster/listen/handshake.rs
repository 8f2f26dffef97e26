//! The listener's side of the [peer handshake](crate::cluster::peer::handshake), with its reasons to refuse a caller.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::time::Duration;

use replica::Objection;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use uuid::Uuid;

use crate::base::net::tls::Duplex;
use crate::cluster::dial::is_former_member;
use crate::cluster::peer::clock::Reading;
use crate::cluster::peer::configure_socket;
use crate::cluster::peer::frame::{encode, invalid, read_handshake};
use crate::cluster::peer::handshake::{FORMAT, Hello, MAGIC, Reply, Versions, Welcome, incompatibility};
use crate::cluster::peer::proof::{Proof, Role, Transcript};
use crate::cluster::peer::sequence::Sequence;
use crate::cluster::peer_trust::SHARE_A_SECRET;
use crate::cluster::{ClusterState, seeds};

/// The timeout for reaching a joining node at its advertised address.
const REACH_TIME: Duration = Duration::from_secs(1);

/// The means by which a caller has shown that it may be a peer.
#[derive(Clone, Copy)]
enum Credentials {
    Certificate,
    /// It has proved a secret. This is the listener's proof of the same.
    Secret(Proof),
    /// It has release 0.6.0.
    NotChallenged,
    None,
}

/// An incoming connection.
pub(crate) enum Incoming {
    Plain(TcpStream),
    Encrypted(Box<dyn Duplex>),
}

/// A connection after a successful handshake.
pub(super) type AcceptedPeer = (Incoming, Hello, Sequence);

/// Performs the handshake. Returns `None` if the caller closes without sending, as a reachability probe does.
pub(crate) async fn handshake(stream: TcpStream, node: &ClusterState) -> std::io::Result<Option<AcceptedPeer>> {
    let from = stream.peer_addr()?.ip().to_canonical();
    if stream.peek(&mut [0]).await? == 0 {
        return Ok(None);
    }
    configure_socket(&stream, &node.view())?;
    let tls = node.certificates.for_nodes();
    let (mut incoming, cert_refusal) = match &tls {
        Some(tls) => tls.accept(stream).await.map(|(stream, refusal)| (Incoming::Encrypted(stream), refusal))?,
        None => (Incoming::Plain(stream), None),
    };
    let stream: &mut dyn Duplex = match &mut incoming {
        Incoming::Plain(stream) => stream,
        Incoming::Encrypted(stream) => stream,
    };
    let (hello, appended) = read_hello(stream).await?;
    let reading = postcard::from_bytes::<Reading>(&appended).ok();
    let credentials = if tls.as_ref().is_some_and(|tls| tls.is_mutual) {
        Credentials::Certificate
    } else if let Ok((_, nonce)) = postcard::from_bytes::<(Reading, Uuid)>(&appended) {
        challenge(stream, &hello, nonce, node).await?
    } else {
        Credentials::NotChallenged
    };
    let cluster = node.view().members.cluster;
    let refused = cert_refusal
        .or_else(|| incompatibility(hello.versions, hello.capabilities, hello.cluster, cluster))
        .or_else(|| stranger_refusal(credentials, &hello, from, node))
        .or_else(|| wildcard_refusal(node.peer_address(), hello.peer_address));
    if refused.is_none() && cluster.0.is_none() {
        seeds::note_caller(node, &hello);
    }
    let is_itself = (hello.node, hello.incarnation) == (node.id, node.incarnation());
    if is_itself && refused.is_none() && node.peer_address() == hello.peer_address {
        node.peers.has_dialled_itself.store(true, Ordering::Relaxed);
    }
    let reply = if let Some(why) = refused {
        Reply::Refused(why)
    } else if let Some(why) = id_refusal(node, &hello).or_else(|| removed_refusal(node, &hello)) {
        Reply::InUse(why)
    } else if let Some(why) = unreachable_refusal(node, &hello).await {
        Reply::Refused(why)
    } else {
        let capabilities = node.slots.capabilities();
        Reply::Welcome(Welcome { versions: Versions::OURS, capabilities, cluster, node: node.id })
    };
    let salt = Uuid::new_v4().as_u64_pair().1;
    let proof = if let Credentials::Secret(proof) = credentials { Some(proof) } else { None };
    // A joining node checks that it can reach this address.
    stream.write_all(&encode(&(&reply, salt, Some(node.peer_address()), node.clock.reading(), proof))).await?;
    stream.flush().await?;
    if let Reply::Refused(why) | Reply::InUse(why) = reply {
        // The connection closes whether or not the refusal arrives.
        let _ = stream.shutdown().await;
        return Err(invalid(format!("node {} at {}: {why}", hello.node, hello.peer_address)));
    }
    if let Some(reading) = reading {
        node.clock.hear_first(hello.node, reading);
    }
    let sequence = Sequence::new(salt);
    Ok(Some((incoming, hello, sequence)))
}

/// Asks the caller for its proofs, and checks them.
async fn challenge(
    mut stream: &mut dyn Duplex,
    hello: &Hello,
    dialler_nonce: Uuid,
    node: &ClusterState,
) -> std::io::Result<Credentials> {
    let transcript = Transcript { hello, dialler_nonce, listener_nonce: Uuid::new_v4() };
    stream.write_all(&encode(&Reply::Challenge(transcript.listener_nonce))).await?;
    stream.flush().await?;
    let (proofs, _) = read_handshake::<Vec<Proof>>(&mut stream).await?;
    Ok(match transcript.proven(Role::Dialler, &proofs, &node.peer_secrets()) {
        Some(secret) => Credentials::Secret(transcript.prove(Role::Listener, secret)),
        None => Credentials::None,
    })
}

/// Returns a refusal if the caller's credentials are not enough for this node.
fn stranger_refusal(credentials: Credentials, hello: &Hello, from: IpAddr, node: &ClusterState) -> Option<String> {
    match credentials {
        Credentials::Certificate | Credentials::Secret(_) => return None,
        Credentials::NotChallenged if node.is_member_without_proofs(hello.node, from) => return None,
        Credentials::NotChallenged | Credentials::None => {}
    }
    if node.requires_proof() {
        let remedy = if matches!(credentials, Credentials::None) { SHARE_A_SECRET } else { "upgrade it" };
        return Some(format!("the caller has not proved the cluster's password or secret: {remedy}"));
    }
    if from.is_loopback() || node.options.unprotected {
        return None;
    }
    Some(format!("a node without a password accepts no new peer from another machine: {SHARE_A_SECRET}"))
}

/// Probes an address, and returns the reason if it accepts no connection.
pub(crate) async fn probe_error(address: SocketAddr) -> Option<String> {
    match timeout(REACH_TIME, TcpStream::connect(address)).await {
        Ok(Ok(_)) => None,
        Ok(Err(why)) => Some(why.to_string()),
        Err(_) => Some("no answer".to_owned()),
    }
}

/// Returns a refusal if a joining node is unreachable: it would be assigned partitions and receive nothing.
async fn unreachable_refusal(node: &ClusterState, hello: &Hello) -> Option<String> {
    if node.view().members.nodes.contains_key(&hello.node) {
        return None;
    }
    let address = hello.peer_address;
    let why = probe_error(address).await?;
    Some(format!(
        "{} cannot reach it at {address}, its advertised address ({why}): make that address reachable, or start it with --peer-advertise HOST:PORT",
        node.view().name(node.id)
    ))
}

async fn read_hello(mut stream: &mut dyn Duplex) -> std::io::Result<(Hello, Vec<u8>)> {
    let mut head = [0; MAGIC.len() + 1];
    stream.read_exact(&mut head).await?;
    match head.split_last() {
        Some((version, magic)) if magic == MAGIC && *version == FORMAT => read_handshake(&mut stream).await,
        Some((version, magic)) if magic == MAGIC => Err(invalid(format!(
            "it uses handshake format {version}, this node format {FORMAT}: their releases are incompatible"
        ))),
        _ => Err(invalid("it does not speak the peer protocol")),
    }
}

/// Returns a refusal if either node advertises a wildcard address, at which a third node could not find it.
fn wildcard_refusal(ours: SocketAddr, theirs: SocketAddr) -> Option<String> {
    let (who, address) = [("this node", ours), ("it", theirs)].into_iter().find(|(_, it)| it.ip().is_unspecified())?;
    Some(format!(
        "{who} advertises the wildcard address {address}: start it with --advertise HOST, naming a host that other nodes can reach"
    ))
}

/// Returns a refusal if the node's id is in use.
fn id_refusal(node: &ClusterState, hello: &Hello) -> Option<String> {
    let now_ms = node.now_ms();
    let objection = node.peers.with_callers(|callers| callers.objection(hello.node, hello.peer_address, now_ms))?;
    Some(describe_objection(objection, hello))
}

/// Returns a refusal if the node was removed or replaced: no other node would receive its writes.
pub(super) fn removed_refusal(node: &ClusterState, hello: &Hello) -> Option<String> {
    let view = node.view();
    is_former_member(hello.node, &view).then(|| {
        let successor = view.members.nodes.iter().find(|(_, member)| member.replaces.contains(&hello.node));
        let cause = match successor {
            Some((successor, _)) => format!("{} replaced it", view.name(*successor)),
            None => "it was removed from the cluster".to_owned(),
        };
        format!(
            "{cause} while it was unreachable, so the cluster lacks the writes that only it has accepted since: start it with an empty data directory and --join, or on its own directory with --alone to inspect its data"
        )
    })
}

pub(super) fn describe_objection(objection: Objection, hello: &Hello) -> String {
    match objection {
        Objection::Mine => format!(
            "its node id {} is this node's own: a copied data directory must not run beside the original",
            hello.node
        ),
        Objection::InUse(address) => format!(
            "node id {} is in use at {address}: a copied data directory must not run beside the original; start this node with an empty one",
            hello.node
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::wildcard_refusal;

    #[test]
    fn handshake_is_refused_if_either_node_advertises_a_wildcard_address() {
        let address = |text: &str| text.parse().expect("an address");
        let routable = address("10.0.0.1:17001");
        assert_eq!(wildcard_refusal(routable, address("[::1]:1")), None);
        for wildcard in ["0.0.0.0:17001", "[::]:17001"].map(address) {
            let why = wildcard_refusal(wildcard, routable).expect("others could not reach it");
            assert!(why.starts_with(&format!("this node advertises the wildcard address {wildcard}")), "{why}");
            let why = wildcard_refusal(routable, wildcard).expect("others could not reach it");
            assert!(why.starts_with("it advertises") && why.contains("--advertise HOST"), "{why}");
        }
    }
}
