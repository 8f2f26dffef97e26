//! Records what a copy skips or changes. The tools report each loss and fail, unless the user accepts losses.

use std::collections::BTreeMap;

use crate::error::Error;
use crate::os::logging::{one_line, say_last};

/// The number of names shown for each kind of loss.
const SHOWN_NAMES: usize = 10;

/// Losses by their description, each with its count and the first names.
#[derive(Default)]
pub(in crate::tools) struct Losses(BTreeMap<&'static str, (u64, Vec<String>)>);

impl Losses {
    /// Records that the key, database or server of this name has suffered this loss.
    pub(in crate::tools) fn add(&mut self, description: &'static str, name: String) {
        let (count, names) = self.0.entry(description).or_default();
        if names.contains(&one_line(&name)) {
            return;
        }
        *count += 1;
        if names.len() < SHOWN_NAMES {
            names.push(one_line(&name));
        }
    }

    /// Returns whether the copy differs from its source. HyperLogLogs are listed although they are exact.
    pub(in crate::tools) fn has_lost_data(&self) -> bool {
        self.0.keys().any(|description| *description != super::dumps::HLL_LOSS)
    }

    /// Prints the losses to standard error.
    ///
    /// # Errors
    /// [`Error::NotWell`] if there are any, and they are not accepted.
    pub(in crate::tools) fn report(&self, are_accepted: bool) -> Result<(), Error> {
        for (description, (count, names)) in &self.0 {
            let more = count - names.len() as u64;
            let more = if more > 0 { format!(", and {more} more") } else { String::new() };
            say_last(&format!("{description}: {}{more}", names.join(", ")));
        }
        if self.0.is_empty() || are_accepted {
            return Ok(());
        }
        let why =
            "the copy is not exact (see above); everything else was copied. With --accept-losses this is not an error";
        Err(Error::NotWell(why.to_owned()))
    }
}
