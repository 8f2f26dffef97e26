//! Context tokens: the causal context that a client observed in one cell, sealed for that cell.
//!
//! The text form is [`causal::Token`]. Its note records how far each counter run was seen, so that a later reset
//! removes exactly the increments that the client read. A forged token could claim to have seen future writes, which
//! would then vanish. So the first node of a cluster generates a secret, all nodes receive it with the [cluster
//! metadata](replica::Decisions), and tokens carry its [`Seal`].

use std::sync::Arc;

use causal::{CausalContext, Seal, Token, TokenError};
use parking_lot::RwLock;
use replica::{Actor, CellId, CellKind, Decisions, MAX_RUN_EVENTS, Observed};

use crate::base::cold;
use crate::base::resp::Reply;
use crate::cluster::peer_trust::SECRET;

/// Generates the secret, if there is none.
pub(crate) fn ensure_secret(decisions: &mut Decisions, by: Actor) {
    if decisions.of(SECRET).next().is_none() {
        let secret = [uuid::Uuid::new_v4(), uuid::Uuid::new_v4()].map(uuid::Uuid::into_bytes).concat();
        // The metadata is still too small to overflow. If it did, tokens would be unsealed.
        let _ = decisions.decide(by, SECRET, Some(&secret));
    }
}

/// The bytes a token is bound to: key, kind of cell, name.
fn place(key: &[u8], cell: &CellId) -> Vec<u8> {
    let kind = match cell.kind {
        CellKind::Value => b'v',
        CellKind::Member => b'm',
        CellKind::Field => b'f',
        CellKind::Score => b's',
        CellKind::Item => b'i',
        CellKind::Deadline => b'e',
        CellKind::Entry => b'x',
        CellKind::Note => b'n',
        CellKind::Document => b'j',
    };
    [&(key.len() as u32).to_be_bytes(), key, &[kind], &cell.name].concat()
}

fn refused(why: impl std::fmt::Display) -> Reply {
    Reply::error(format!("BADCONTEXT {why}"))
}

/// The keys that seal context tokens. Empty in a cluster that was created before tokens were sealed.
#[derive(Debug, Default)]
pub(crate) struct Seals(RwLock<Arc<[Seal]>>);

impl Seals {
    /// Replaces the keys with those in the cluster metadata.
    pub(crate) fn apply(&self, decisions: &Decisions) {
        let mut secrets: Vec<&[u8; 32]> = decisions.of(SECRET).filter_map(|secret| secret.try_into().ok()).collect();
        cold::sort(&mut secrets);
        *self.0.write() = secrets.into_iter().map(Seal::new).collect();
    }

    fn all(&self) -> Arc<[Seal]> {
        Arc::clone(&self.0.read())
    }

    /// Encodes an observed context as a token. Returns an error reply if it has too many actors for one.
    #[must_use]
    pub(crate) fn seal(&self, observed: &Observed, key: &[u8], cell: &CellId) -> Reply {
        let context = match CausalContext::try_from(&observed.context) {
            Ok(context) => context,
            Err(actor) => {
                let why = format!("the observed context spans more than one incarnation of a node, up to {actor}");
                return refused(why);
            }
        };
        let mut token: Token<Actor> = Token::new(context);
        if !observed.seen.is_empty() {
            // Writing into memory does not fail for such types.
            token.note = postcard::to_vec(&observed.seen).unwrap_or_default();
        }
        let place = place(key, cell);
        let text = self.all().first().map_or_else(|| token.to_text(&place), |seal| seal.to_text(&token, &place));
        text.map_or_else(refused, Reply::bulk)
    }

    /// Decodes a token. `-` is the empty context.
    ///
    /// # Errors
    /// The error reply for an invalid token. Nothing may be written then.
    pub(crate) fn unseal(&self, text: &[u8], key: &[u8], cell: &CellId) -> Result<Observed, Reply> {
        if text == b"-" {
            return Ok(Observed::default());
        }
        let token = self.read(&place(key, cell), text).map_err(refused)?;
        let seen: Vec<replica::Seen> = match token.note.as_slice() {
            [] => Vec::new(),
            note => postcard::from_bytes(note).map_err(|_| refused("cannot decode the context's counter marks"))?,
        };
        if seen.iter().any(|seen| !(1..=MAX_RUN_EVENTS).contains(&seen.run.counter)) {
            return Err(refused("the context's counter marks name impossible events"));
        }
        let context = replica::Context::try_from(&token.context);
        let context = context.map_err(|actor| refused(format!("the context's counter for {actor} is out of range")))?;
        Ok(Observed { context, seen })
    }

    fn read(&self, place: &[u8], text: &[u8]) -> Result<Token<Actor>, TokenError> {
        let seals = self.all();
        let Some((first, others)) = seals.split_first() else { return Token::from_text(place, text) };
        // There are several if secrets were generated concurrently.
        let again = |read: Result<_, _>, seal: &Seal| read.or_else(|_| seal.from_text(place, text));
        others.iter().fold(first.from_text(place, text), again)
    }
}

#[cfg(test)]
mod tests {
    use super::{Seals, ensure_secret};
    use replica::{Actor, CellId, Decisions, Dot, Incarnation, MAX_RUN_EVENTS, NodeId, Observed};

    use crate::base::resp::Reply;

    fn text(reply: &Reply) -> &str {
        let Reply::Bulk(text) = reply else { panic!("{reply:?} is no text") };
        std::str::from_utf8(text).unwrap()
    }

    fn observed(count: u128) -> Observed {
        let node = |n: u128| NodeId(uuid::Uuid::from_u128(n << 100 | 77));
        let actor = |n: u128| Actor { node: node(n), incarnation: Incarnation(28_000_000) };
        Observed { context: (1..=count).map(|n| Dot::new(actor(n), 3_000)).collect(), seen: Vec::new() }
    }

    /// Seals with a fresh cluster secret.
    fn seals() -> Seals {
        let seals = Seals::default();
        let mut decisions = Decisions::default();
        ensure_secret(&mut decisions, observed(1).context.dots().next().expect("one").actor);
        seals.apply(&decisions);
        seals
    }

    #[test]
    fn token_for_three_owners_is_at_most_120_characters() {
        assert!(text(&seals().seal(&observed(3), b"cart", &CellId::value())).len() <= 120);
    }

    /// A forged token proves no read.
    #[test]
    fn unsealed_token_or_token_of_another_cluster_is_rejected() {
        let own = seals();
        let cell = CellId::value();
        for other in [Seals::default(), seals()] {
            let forged = other.seal(&observed(1), b"cart", &cell);
            assert!(own.unseal(text(&forged).as_bytes(), b"cart", &cell).unwrap_err().is_error());
        }
        let issued = own.seal(&observed(1), b"cart", &cell);
        assert_eq!(own.unseal(text(&issued).as_bytes(), b"cart", &cell).unwrap(), observed(1));
    }

    /// Storing such a mark in the cell would make the key unreadable.
    #[test]
    fn token_with_an_out_of_range_counter_mark_is_rejected() {
        let mut forged = observed(1);
        let run = Dot { counter: MAX_RUN_EVENTS + 1, ..observed(1).context.dots().next().unwrap() };
        forged.seen = vec![replica::Seen { run, mark: crdt::Mark { upto: 1, total: 1.into() } }];
        let seals = seals();
        let sealed = seals.seal(&forged, b"cart", &CellId::value());
        assert!(seals.unseal(text(&sealed).as_bytes(), b"cart", &CellId::value()).unwrap_err().is_error());
    }

    #[test]
    fn a_token_of_another_key_field_or_member_is_refused() {
        let seals = seals();
        let sealed = seals.seal(&observed(1), b"cart", &CellId::value());
        let text = text(&sealed);
        assert_eq!(seals.unseal(text.as_bytes(), b"cart", &CellId::value()).unwrap(), observed(1));
        for (key, cell) in [(b"tags", CellId::value()), (b"cart", CellId::field("f")), (b"cart", CellId::member(""))] {
            assert!(seals.unseal(text.as_bytes(), key, &cell).unwrap_err().is_error());
        }
    }
}
