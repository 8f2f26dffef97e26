//! Accumulates the results of a map-reduce job.

use std::collections::BTreeMap;

use crate::operation::{ByteString, Failure};
use crate::partition::calls::procedure::Procedures;

/// The reduced value for each name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reduced {
    values: BTreeMap<ByteString, ByteString>,
    bytes: usize,
}

impl Reduced {
    pub(crate) fn add(
        &mut self,
        procedures: &dyn Procedures,
        job: &[u8],
        name: ByteString,
        value: ByteString,
    ) -> Result<(), Failure> {
        let value = match self.values.remove(&name) {
            Some(before) => {
                self.bytes -= before.0.len() + name.0.len();
                procedures.reduce(job, &name.0, before, value)?
            }
            None => value,
        };
        self.bytes += value.0.len() + name.0.len();
        self.values.insert(name, value);
        Ok(())
    }

    /// Returns the total size of the names and values.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn values(&self) -> &BTreeMap<ByteString, ByteString> {
        &self.values
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = (ByteString, ByteString)> {
        self.values.into_iter()
    }
}
