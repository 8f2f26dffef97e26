//! A replicated service on tokio and TCP that books seats. It runs three nodes, restarts one, and replaces one whose disk is lost.
//!
//!     cargo run -p replica --example seats
//!
//! This file is the service. The other three are a driver that knows nothing of seats, so they can be copied as they are.

mod disk;
mod network;
mod node;

use std::net::SocketAddr;
use std::time::Duration;

use replica::driver::{PartitionId, View};
use replica::service::{
    Answer, Application, Ask, CellId, CellKind, Failure, Keys, Next, Operation, Procedures, Quorum, QuorumKind, Read,
    Write, reading,
};
use serde::{Deserialize, Serialize};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;
type Handle = node::Handle<Seats>;

const MAX_TRIES: u32 = 100;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A hall is a key, and a hash from seats to guests.
#[derive(Clone, Debug)]
struct Seats;

#[derive(Clone, Serialize, Deserialize)]
struct Booking {
    hall: String,
    seat: String,
    guest: String,
}

#[derive(Clone)]
enum Command {
    /// Gives a seat to a guest if it is free.
    Book(Booking),
    Holder {
        hall: String,
        seat: String,
    },
}

impl Application for Seats {
    type Command = Command;
    /// The holder of the seat.
    type Reply = Result<Option<String>, Failure>;

    fn begin(&self, command: &Command) -> Vec<Ask> {
        match command {
            Command::Book(booking) => {
                let call = postcard::to_vec(booking).expect("strings can be encoded");
                vec![Ask::key(booking.hall.as_bytes(), Operation::Write(Write::Call(call.into())))]
            }
            Command::Holder { hall, seat } => {
                vec![Ask::key(hall.as_bytes(), Operation::Read(Read::Cells(vec![CellId::field(seat.as_bytes())])))]
            }
        }
    }

    fn proceed(&self, _: &Command, mut answers: Vec<Answer>) -> Next<Self::Reply> {
        let name = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Next::Reply(match answers.remove(0) {
            Answer::Written(written) => Ok(Some(name(&written.said.0))),
            Answer::Found(found) => {
                Ok(found.cells.first().and_then(|(_, cell)| reading::winner(&cell.live)).map(|holder| name(&holder)))
            }
            Answer::Failed(why) => Err(why),
            _ => Err(Failure::NotUnderstood),
        })
    }
}

impl Procedures for Seats {
    /// Books a seat, and replies with its holder. It runs atomically at the hall's coordinator.
    ///
    /// It can use only keys of the hall's partition, such as `{opera}:guests` beside `opera`. The driver has others refused.
    fn call(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let Booking { hall, seat, guest } = postcard::from_bytes(call).map_err(|_| Failure::NotUnderstood)?;
        let field = CellId::field(seat.as_bytes());
        let found = keys.read(hall.as_bytes(), &Read::Cells(vec![field.clone()]))?;
        if let Some(holder) = found.cell(&field).and_then(|cell| reading::winner(&cell.live)) {
            return Ok(holder.into_owned());
        }
        keys.write(hall.as_bytes(), &Write::Put(CellKind::Field, vec![(seat.as_str().into(), guest.as_str().into())]))?;
        Ok(guest.into())
    }

    /// Without a term, two nodes could each take itself for the coordinator, and give away the same seat.
    fn needs_term(&self, _call: &[u8]) -> bool {
        true
    }
}

/// Executes a command with a majority of the owners, and returns the seat's holder.
async fn execute(node: &Handle, command: Command) -> Outcome<Option<String>> {
    let quorum = Quorum { kind: QuorumKind::Strict, ..Quorum::default() };
    let mut tries = 0;
    loop {
        tries += 1;
        match node.execute(command.clone(), quorum).await? {
            Ok(holder) => return Ok(holder),
            // A failed call may have taken effect. A booking is idempotent, so it can be sent again.
            Err(Failure::NoQuorum { .. } | Failure::NotAnOwner) if tries < MAX_TRIES => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Err(Failure::Application(why)) => return Err(String::from_utf8_lossy(&why.0).into()),
            Err(other) => return Err(format!("{other:?}").into()),
        }
    }
}

async fn book(node: &Handle, seat: &str, guest: &str) -> Outcome<String> {
    let booking = Booking { hall: "opera".to_owned(), seat: seat.to_owned(), guest: guest.to_owned() };
    let holder = execute(node, Command::Book(booking)).await?.ok_or("a booked seat has a holder")?;
    println!("{guest} asks for {seat}: it is {holder}'s");
    Ok(holder)
}

async fn holder(node: &Handle, seat: &str) -> Outcome<Option<String>> {
    execute(node, Command::Holder { hall: "opera".to_owned(), seat: seat.to_owned() }).await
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
    let start = |name: &str, address, seed| node::start(folder.path().join(name), address, seed, Seats);
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let a = start("a", any_port, None).await?;
    let b = start("b", any_port, Some(a.peer)).await?;
    let c = start("c", any_port, Some(a.peer)).await?;
    until_healthy([&a, &b, &c]).await?;
    assert_eq!(book(&a, "1A", "ann").await?, "ann");
    assert_eq!(book(&b, "1A", "bob").await?, "ann");
    for node in [&a, &b, &c] {
        assert_eq!(holder(node, "1A").await?.as_deref(), Some("ann"));
        assert_eq!(holder(node, "1B").await?, None);
    }

    println!("-- a hands its partitions over, and stops --");
    let stopped = a.stop().await?;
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

    println!("-- c is killed, so no node has been up all the time --");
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
