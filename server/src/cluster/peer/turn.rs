//! Packs the messages of a worker's turn into few frames. Each frame costs an allocation, three checksums, a slot in two
//! queues and several readings of the clock.

use replica::{Message, NodeId};

use crate::cluster::peer::frame::{INITIAL_BYTES, PeerFrame, TURN_MESSAGES, add, begin, end};
use crate::cluster::peer::lane::{BULK_BYTES, Lane, Outgoing};

/// Encodes messages, and passes each frame to `send` with its lane. Messages keep
/// their order within a lane, and each takes the lane that it would take alone.
pub(crate) fn pack<'m>(messages: impl ExactSizeIterator<Item = &'m Message>, mut send: impl FnMut(Lane, Outgoing)) {
    let capacity_bytes = (messages.len() * INITIAL_BYTES / 2).clamp(INITIAL_BYTES, BULK_BYTES);
    let empty = || Outgoing { bytes: begin(&PeerFrame::Turn, capacity_bytes), ..Outgoing::default() };
    let mut shared: Option<Outgoing> = None;
    for message in messages {
        if !message.can_wait() && !message.is_bulk() {
            let frame = shared.get_or_insert_with(empty);
            let from = frame.bytes.len();
            add(&mut frame.bytes, message);
            if frame.bytes.len() - from <= BULK_BYTES {
                frame.count(message);
                let is_full = |frame: &mut Outgoing| frame.messages == TURN_MESSAGES || frame.bytes.len() > BULK_BYTES;
                shared.take_if(is_full).into_iter().for_each(|frame| send(Lane::Requests, frame.finished()));
                continue;
            }
            let bytes = [begin(&CORE, 0), frame.bytes.split_off(from)].concat();
            frame.bytes.shrink_to(capacity_bytes);
            send(Lane::Bulk, Outgoing::alone(bytes, message));
            continue;
        }
        if let Some(mut frame) = shared.take().filter(|frame| frame.messages > 0) {
            // It has room for the whole turn. A returning node alternates thousands of clocks and pulls in one turn.
            frame.bytes.shrink_to_fit();
            send(Lane::Requests, frame.finished());
        }
        let bytes = begin(&(CORE, message), INITIAL_BYTES);
        let lane = if message.is_bulk() || bytes.len() > BULK_BYTES { Lane::Bulk } else { Lane::Requests };
        send(lane, Outgoing::alone(bytes, message));
    }
    shared.filter(|frame| frame.messages > 0).into_iter().for_each(|frame| send(Lane::Requests, frame.finished()));
}

/// Encodes a turn in the compact form, if it has only one small bundle.
#[inline]
pub(super) fn pack_compact(messages: &[Message], sender: NodeId) -> Option<Outgoing> {
    let [message @ Message::Bundle(bundle)] = messages else { return None };
    let bytes = bundle.to_compact(sender, begin(&PeerFrame::CompactBundle, INITIAL_BYTES))?;
    Some(Outgoing::alone(bytes, message))
}

/// The encoded variant [`PeerFrame::Core`], which a message follows.
const CORE: u8 = 0;

impl Outgoing {
    /// Finishes a frame that holds only this message.
    fn alone(bytes: Vec<u8>, message: &Message) -> Self {
        let mut frame = Self { bytes, ..Self::default() };
        frame.count(message);
        frame.finished()
    }

    fn count(&mut self, message: &Message) {
        self.is_asynchronous = message.is_asynchronous() && (self.is_asynchronous || self.messages == 0);
        self.messages += 1;
        self.timeout_ms = self.timeout_ms.into_iter().chain(message.timeout_ms()).min();
    }

    fn finished(self) -> Self {
        Self { bytes: end(self.bytes), ..self }
    }
}

#[cfg(test)]
mod tests {
    use replica::{Operation, PartitionId, Request, Ticket, Write};

    use super::*;
    use crate::cluster::peer::frame::{Received, append, read};
    use crate::cluster::peer::sequence::Sequence;

    fn forward(ticket: u64, value_bytes: usize) -> Message {
        let request = Request::new(PartitionId::of_slot(0), "key", Operation::Write(Write::Set(vec![1; value_bytes])));
        Message::Forward(Ticket(ticket), Request { timeout_ms: Some(1_000 - ticket as u32), ..request })
    }

    async fn receive(frame: &[u8]) -> std::io::Result<(Received, usize)> {
        let mut sent = Vec::new();
        append(&mut sent, frame, &mut Sequence::new(7));
        read(&mut &sent[..], &mut Sequence::new(7), || usize::MAX).await
    }

    /// Returns each frame's lane, timeout and decoded messages.
    async fn frames(messages: &[Message]) -> Vec<(Lane, Option<u64>, Vec<Message>)> {
        let (mut packed, mut frames) = (Vec::new(), Vec::new());
        pack(messages.iter(), |lane, frame| packed.push((lane, frame)));
        for (lane, frame) in packed {
            let read = receive(&frame.bytes).await;
            let Ok((Received::Messages(decoded), _)) = read else { panic!("a frame does not decode") };
            assert_eq!(decoded.len(), frame.messages);
            frames.push((lane, frame.timeout_ms, decoded));
        }
        frames
    }

    #[tokio::test]
    async fn small_messages_share_frames_in_order_and_a_large_one_takes_the_bulk_lane() {
        let mut small: Vec<Message> = (0..300).map(|ticket| forward(ticket, 10)).collect();
        let large = forward(300, BULK_BYTES);
        let all = [&small[..5], std::slice::from_ref(&large), &small[5..]].concat();
        let rest = small.split_off(TURN_MESSAGES);
        let expected = [
            (Lane::Bulk, Some(700), vec![large]),
            (Lane::Requests, Some(745), small),
            (Lane::Requests, Some(701), rest),
        ];
        assert_eq!(frames(&all).await, expected);
    }

    #[test]
    fn frames_between_low_priority_messages_hold_little_spare_memory() {
        let pull = Message::Pull(PartitionId::of_slot(0), Default::default());
        let messages: Vec<Message> = (0..500).flat_map(|ticket| [forward(ticket, 10), pull.clone()]).collect();
        let mut allocated_bytes = 0;
        pack(messages.iter(), |_, frame| allocated_bytes += frame.bytes.capacity());
        assert!(allocated_bytes <= messages.len() * INITIAL_BYTES, "{allocated_bytes} bytes");
    }

    #[tokio::test]
    async fn a_frame_with_too_many_messages_is_refused() {
        let mut frame = begin(&PeerFrame::Turn, 0);
        (0..=TURN_MESSAGES).for_each(|_| add(&mut frame, &forward(1, 0)));
        assert!(receive(&end(frame)).await.is_err());
    }
}
