//! The elements of a collection's reply, encoded as they are read, without a [`Reply`] for each.

use bytes::Bytes;

use crate::base::resp::encoder::Encoder;
use crate::base::resp::{Protocol, Reply};

/// The first capacity for the elements.
const USUAL_BYTES: usize = 1024;

/// The kind of reply that has the elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Collection {
    Array,
    Set,
    /// Names and values alternate.
    Map,
}

impl Collection {
    /// Returns the reply with these elements.
    pub(crate) fn of(self, elements: Vec<Reply>) -> Reply {
        match self {
            Self::Array => Reply::Array(elements),
            Self::Set => Reply::Set(elements),
            Self::Map => {
                let mut pairs = Vec::with_capacity(elements.len() / 2);
                let mut elements = elements.into_iter();
                while let (Some(name), Some(value)) = (elements.next(), elements.next()) {
                    pairs.push((name, value));
                }
                Reply::Map(pairs)
            }
        }
    }
}

/// A collection of bulk strings, which both protocols encode alike.
#[derive(Debug)]
pub struct Elements {
    collection: Collection,
    count: usize,
    encoded: Vec<u8>,
}

impl Elements {
    pub(crate) fn new(collection: Collection) -> Self {
        Self { collection, count: 0, encoded: Vec::with_capacity(USUAL_BYTES) }
    }

    #[inline]
    pub(crate) fn push(&mut self, element: &[u8]) {
        self.count += 1;
        Encoder { protocol: Protocol::Resp2, out: &mut self.encoded }.bulk(element);
    }

    /// Appends the same bytes as [`Elements::into_reply`] would.
    pub(crate) fn encode(&self, protocol: Protocol, out: &mut Vec<u8>) {
        let (kind, count) = match (self.collection, protocol) {
            (Collection::Array, _) | (_, Protocol::Resp2) => (b'*', self.count),
            (Collection::Set, Protocol::Resp3) => (b'~', self.count),
            (Collection::Map, Protocol::Resp3) => (b'%', self.count / 2),
        };
        Encoder { protocol, out }.header(kind, count);
        out.extend_from_slice(&self.encoded);
    }

    pub(crate) fn into_reply(self) -> Reply {
        self.collection.of(self.into_list())
    }

    pub(crate) fn into_list(self) -> Vec<Reply> {
        let encoded = Bytes::from(self.encoded);
        let mut elements = Vec::with_capacity(self.count);
        let mut at = 0;
        while let Some(line_bytes) = memchr::memchr(b'\r', &encoded[at..]) {
            let digits = &encoded[at + 1..at + line_bytes];
            let len = digits.iter().fold(0, |len, digit| len * 10 + usize::from(digit - b'0'));
            let start = at + line_bytes + 2;
            elements.push(Reply::Bulk(encoded.slice(start..start + len)));
            at = start + len + 2;
        }
        elements
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_encode_as_their_reply_does() {
        let long = vec![b'\r'; 1_234];
        for collection in [Collection::Array, Collection::Set, Collection::Map] {
            for all in [&[][..], &[&b""[..], b"\r\n$1\r\n", &long, b"v"]] {
                let mut elements = Elements::new(collection);
                all.iter().for_each(|element| elements.push(element));
                let expected = collection.of(all.iter().map(|element| Reply::copied(element)).collect());
                for protocol in [Protocol::Resp2, Protocol::Resp3] {
                    let (mut streamed, mut built) = (Vec::new(), Vec::new());
                    elements.encode(protocol, &mut streamed);
                    expected.encode(protocol, &mut built);
                    assert_eq!(streamed, built);
                }
                assert_eq!(elements.into_reply(), expected);
            }
        }
    }
}
