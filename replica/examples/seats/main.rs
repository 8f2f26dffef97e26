//! A replicated service on tokio and TCP that books seats. It runs three nodes, restarts one, and replaces one whose disk is lost.
//!
//!     cargo run -p replica --example seats
//!
//! This file is the service. The other three are a driver that knows nothing of seats, so they can be copied as they are.

mod disk;
mod network;
mod node;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use replica::driver::{PartitionId, View};
use replica::service::{
    Answer, CellId, CellKind, Failure, Keys, Operation, Procedures, QuorumKind, Read, Request, Write, reading,
};

use crate::node::Handle;

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The key of a hash from seats to guests.
const HALL: &[u8] = b"hall";
const MAX_TRIES: u32 = 100;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Seats;

impl Procedures for Seats {
    /// Gives a seat to a guest if it is free, and replies with its holder. It runs atomically at the key's coordinator.
    fn call(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let (seat, guest): (&str, &str) = postcard::from_bytes(call).map_err(|_| Failure::NotUnderstood)?;
        let field = CellId::field(seat.as_bytes());
        let found = keys.read(HALL, &Read::Cells(vec![field.clone()]))?;
        if let Some(holder) = found.cell(&field).and_then(|cell| reading::winner(&cell.live)) {
            return Ok(holder.into_owned());
        }
        keys.write(HALL, &Write::Put(CellKind::Field, vec![(seat.into(), guest.into())]))?;
        Ok(guest.into())
    }

    /// Without a term, two nodes could each take itself for the coordinator, and give away the same seat.
    fn needs_term(&self, _call: &[u8]) -> bool {
        true
    }
}

/// Asks for a seat, and returns its holder.
async fn book(node: &Handle, seat: &str, guest: &str) -> Outcome<String> {
    let call = Operation::Write(Write::Call(postcard::to_allocvec(&(seat, guest))?.into()));
    // A service with many keys takes the slot from a hash of the key.
    let mut request = Request::new(PartitionId::of_slot(0), HALL, call);
    request.quorum.kind = QuorumKind::Strict;
    let mut tries = 0;
    loop {
        tries += 1;
        match node.request(request.clone()).await? {
            Answer::Written(written) => {
                let holder = String::from_utf8(written.said.0)?;
                println!("{guest} asks for {seat}: it is {holder}'s");
                return Ok(holder);
            }
            // A failed call may have taken effect. This one is idempotent, so it can be sent again.
            Answer::Failed(Failure::NoQuorum { .. } | Failure::NotAnOwner) if tries < MAX_TRIES => {
                tokio::time::sleep(RETRY_PAUSE).await
            }
            other => return Err(format!("cannot book {seat}: {other:?}").into()),
        }
    }
}

/// Waits until these nodes agree that each of them is up and has all partitions.
async fn until_healthy(nodes: [&Handle; 3]) -> Outcome {
    let is_healthy = |view: &View, node: &Handle| {
        let id = node.peer.id;
        view.alive.contains(&id) && PartitionId::all().all(|partition| view.replicas(partition).serving.contains(&id))
    };
    for node in nodes {
        node.view.clone().wait_for(|view| nodes.iter().all(|other| is_healthy(view, other))).await?;
    }
    Ok(())
}

async fn run() -> Outcome {
    let folder = tempfile::tempdir()?;
    let start = |name: &str, address, seed| node::start(folder.path().join(name), address, seed, Arc::new(Seats));
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let a = start("a", any_port, None).await?;
    let b = start("b", any_port, Some(a.peer)).await?;
    let c = start("c", any_port, Some(a.peer)).await?;
    until_healthy([&a, &b, &c]).await?;
    assert_eq!(book(&a, "1A", "ann").await?, "ann");
    assert_eq!(book(&b, "1A", "bob").await?, "ann");

    println!("-- a stops --");
    let stopped = a.kill().await;
    assert_eq!(book(&b, "1B", "bob").await?, "bob");

    println!("-- a restarts from its disk --");
    let a = start("a", stopped.address, None).await?;
    assert_eq!(a.peer.id, stopped.id);
    until_healthy([&a, &b, &c]).await?;
    assert_eq!(book(&a, "1B", "cy").await?, "bob");

    println!("-- b loses its disk, and an empty node takes its address --");
    let lost = b.kill().await;
    let d = start("d", lost.address, Some(a.peer)).await?;
    until_healthy([&a, &c, &d]).await?;

    println!("-- c stops, so no node has been up all the time --");
    c.kill().await;
    assert_eq!(book(&d, "1A", "cy").await?, "ann");
    assert_eq!(book(&d, "1B", "cy").await?, "bob");
    assert_eq!(book(&d, "1C", "cy").await?, "cy");
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    run().await
}

#[tokio::test]
#[ignore = "long: waits for failures to be detected"]
async fn bookings_survive_a_restart_and_a_lost_node() -> Outcome {
    tokio::time::timeout(Duration::from_secs(300), run()).await?
}
