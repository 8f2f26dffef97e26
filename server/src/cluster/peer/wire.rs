//! The writing end of a lane's connection. While the lane's task has nothing to write, it lends that to the workers.
//!
//! A worker then writes its turn's frames itself, which saves a wake-up of the network thread for each. It never blocks: what
//! the socket does not take is left to the task. An encrypted connection is not lent.

use std::io::{self, ErrorKind, Write as _};
use std::net::TcpStream;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::cluster::peer::credit::{SendWindow, charge};
use crate::cluster::peer::frame::append;
use crate::cluster::peer::sequence::Sequence;

/// The state that the writer of a connection needs.
pub(super) struct Wire {
    pub(crate) sequence: Sequence,
    pub(crate) window: SendWindow,
    /// The bytes that are numbered but not written.
    pub(crate) out: Vec<u8>,
    /// Whether a frame was sent since the last heartbeat.
    pub(super) has_sent: bool,
    /// A second handle of the socket, which does not block.
    socket: Option<TcpStream>,
    /// The error of a worker's write.
    error: Option<io::Error>,
}

impl Wire {
    pub(crate) fn new(sequence: Sequence, window: SendWindow, socket: Option<TcpStream>) -> Box<Self> {
        Box::new(Self { sequence, window, out: Vec::new(), has_sent: false, socket, error: None })
    }
}

/// The place of a [`Wire`] while it is lent.
#[derive(Default)]
pub(super) struct LentWire {
    wire: Mutex<Option<Box<Wire>>>,
    /// Wakes the task when a worker has left it bytes or an error.
    pub(super) needs_task: Notify,
}

impl LentWire {
    pub(crate) fn lend(&self, wire: Box<Wire>) {
        *self.wire.lock() = Some(wire);
    }

    /// Ends the loan.
    ///
    /// # Errors
    /// A worker's write has failed.
    pub(super) fn take_back(&self) -> io::Result<Box<Wire>> {
        let mut wire = self.wire.lock().take().expect("only the task that has lent a wire takes it back");
        wire.error.take().map_or(Ok(wire), Err)
    }

    /// Writes a frame with this many messages, unless the task must do that. `is_next` tells whether no frame is queued before it.
    #[inline]
    pub(crate) fn try_write(&self, frame: &[u8], messages: usize, is_next: impl FnOnce() -> bool) -> bool {
        let Some(mut lent) = self.wire.try_lock() else { return false };
        let Some(Wire { sequence, window, out, has_sent, socket: Some(socket), error }) = lent.as_deref_mut() else {
            return false;
        };
        let charge = charge(frame.len(), messages);
        if !out.is_empty() || !window.has_room(charge) || !is_next() {
            return false;
        }
        window.note_sent(charge);
        *has_sent = true;
        append(out, frame, sequence);
        match socket.write(out) {
            Ok(written) => drop(out.drain(..written)),
            Err(why) if matches!(why.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(why) => *error = Some(why),
        }
        if !out.is_empty() {
            self.needs_task.notify_one();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use replica::{Capabilities, Message, PartitionId, Ticket};
    use tokio::net::{TcpListener, TcpSocket};

    use crate::cluster::peer::frame::{Received, read};
    use crate::cluster::peer::lane::{Lane, Sent, lane};
    use crate::cluster::peer::sequence::Sequence;
    use crate::cluster::peer::{Counters, turn};

    #[tokio::test]
    async fn frames_keep_their_order_when_a_worker_fills_the_socket() {
        const FRAMES: u64 = 5_000;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_send_buffer_size(1).unwrap();
        let near = socket.connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut far, _) = listener.accept().await.unwrap();
        let second = socket2::SockRef::from(&near).try_clone().unwrap().into();
        let (sender, mut queue) = lane(Lane::Requests);
        let sequence = || Sequence::new(1);
        queue.set_connected(Some(Capabilities::OURS));

        let exchange = async {
            tokio::task::yield_now().await;
            let mut ways = Vec::new();
            for ticket in 0..FRAMES {
                let message = Message::FetchedSame(Ticket(ticket), PartitionId::of_slot(0));
                turn::pack([&message].into_iter(), |_, frame| {
                    ways.push(sender.write_or_queue(frame, Duration::ZERO));
                });
            }
            assert_eq!((ways.first(), ways.last()), (Some(&Sent::Written), Some(&Sent::Queued)));
            let mut sequence = sequence();
            for ticket in 0..FRAMES {
                let (Received::Messages(messages), _) = read(&mut far, &mut sequence, || usize::MAX).await.unwrap()
                else {
                    panic!("no messages")
                };
                assert!(matches!(messages[..], [Message::FetchedSame(Ticket(found), _)] if found == ticket));
            }
        };
        let counters = Counters::default();
        tokio::select! {
            biased;
            ended = queue.pump(near, Some(second), sequence(), &counters) => panic!("{ended:?}"),
            () = exchange => {}
        }
    }
}
