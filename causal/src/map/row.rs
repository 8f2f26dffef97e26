//! [`Row`], the values of a key in the form that an app's own serializer stores and sends.
//!
//! It has the layout of 0.6.0, in which each value is in the app's format. A value as it was written takes the same place, and a
//! bit above its dot's counter tells them apart. So both can be read in any format, also in one that does not describe itself.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;
use core::marker::PhantomData;

use serde::de::{self, DeserializeOwned, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteBuf;

use crate::dot::differ;
use crate::map::{Error, Writer, entry, writer};
use crate::{Dot, MAX_COUNTER};

const AS_WRITTEN: u64 = MAX_COUNTER + 1;

/// The values of one key. Serde keeps each as it was written, also if it has more fields than a `V`, or is no `V` at all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(deserialize = "V: DeserializeOwned"))]
pub struct Row<V> {
    pub(super) values: Vec<Sibling<V>>,
    /// Only 0.6.0 has written any.
    pub(super) removals: Vec<(Dot<Writer>, ())>,
}

impl<V> Default for Row<V> {
    fn default() -> Self {
        Self { values: Vec::new(), removals: Vec::new() }
    }
}

impl<V: PartialEq> Row<V> {
    /// Iterates over the values that are a `V`.
    pub fn values(&self) -> impl ExactSizeIterator<Item = &V> + Clone {
        self.siblings().map(|(_, value)| value)
    }

    /// Like [`Self::values`], with their dots, which name the devices that wrote them.
    pub fn siblings(&self) -> impl ExactSizeIterator<Item = (&Dot<Writer>, &V)> + Clone {
        let mut found: Vec<(&Dot<Writer>, &V)> = Vec::new();
        for sibling in &self.values {
            // Two devices may have encoded one value of 0.6.0 differently.
            if let Some(value) = &sibling.value
                && !found.iter().any(|(dot, earlier)| **dot == sibling.dot && !differ(*earlier, value))
            {
                found.push((&sibling.dot, value));
            }
        }
        found.into_iter()
    }
}

impl<V> Row<V> {
    /// Returns the XOR of the hashes of its dots.
    pub(super) fn checksum(&self) -> u64 {
        let mut dots = BTreeSet::from_iter(self.values.iter().map(|sibling| sibling.dot));
        dots.extend(self.removals.iter().map(|(dot, ())| dot));
        dots.iter().fold(0, |sum, dot| sum ^ writer::hash(dot))
    }
}

/// A value. It has at least one of its two forms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sibling<V> {
    pub(super) dot: Dot<Writer>,
    /// `None` in the rows from and for 0.6.0.
    pub(super) written: Option<ByteBuf>,
    pub(super) value: Option<V>,
}

impl<V: DeserializeOwned> Sibling<V> {
    pub(super) fn new(dot: Dot<Writer>, written: ByteBuf) -> Self {
        Self { dot, value: entry::decode(&written).ok(), written: Some(written) }
    }

    pub(super) fn bytes(&self) -> Result<ByteBuf, Error>
    where
        V: Serialize + PartialEq,
    {
        match (&self.written, &self.value) {
            (Some(written), _) => Ok(written.clone()),
            (None, Some(value)) => Ok(entry::encode_anyhow(value)?.into()),
            (None, None) => unreachable!("a sibling has a form"),
        }
    }
}

/// A dot whose counter may have the bit [`AS_WRITTEN`].
#[derive(Serialize, Deserialize)]
#[serde(rename = "Dot")]
struct MarkedDot {
    actor: Writer,
    counter: u64,
}

impl<V: Serialize> Serialize for Sibling<V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Dot { actor, counter } = self.dot;
        match (&self.written, &self.value) {
            (Some(written), _) => (MarkedDot { actor, counter: counter | AS_WRITTEN }, written).serialize(serializer),
            (None, Some(value)) => (self.dot, value).serialize(serializer),
            (None, None) => unreachable!("a sibling has a form"),
        }
    }
}

impl<'de, V: DeserializeOwned> Deserialize<'de> for Sibling<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(2, Pair(PhantomData))
    }
}

struct Pair<V>(PhantomData<V>);

impl<'de, V: DeserializeOwned> Visitor<'de> for Pair<V> {
    type Value = Sibling<V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a dot and its value")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut pair: A) -> Result<Sibling<V>, A::Error> {
        let too_short = |length| de::Error::invalid_length(length, &self);
        let MarkedDot { actor, counter } = pair.next_element()?.ok_or_else(|| too_short(0))?;
        let dot = Dot { actor, counter: counter & !AS_WRITTEN };
        if !(1..=MAX_COUNTER).contains(&dot.counter) {
            return Err(de::Error::custom("a dot counts from 1 to 2^62 - 1"));
        }
        if counter == dot.counter {
            return Ok(Sibling { dot, written: None, value: Some(pair.next_element()?.ok_or_else(|| too_short(1))?) });
        }
        Ok(Sibling::new(dot, pair.next_element()?.ok_or_else(|| too_short(1))?))
    }
}
