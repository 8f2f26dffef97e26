//! Records what a copy skips or changes. The tools report each loss and fail, unless the user accepts losses.

use std::collections::BTreeMap;

use crate::base::error::Error;
use crate::base::os::logging::{one_line, say_last};

/// The number of names shown for each kind of loss.
const SHOWN_NAMES: usize = 10;

/// Losses by their description, each with its count and the first names, and the last loss.
#[derive(Default)]
pub(in crate::tools) struct Losses(BTreeMap<&'static str, (u64, Vec<String>)>, Option<(&'static str, String)>);

impl Losses {
    /// Records that the key, database or server of this name has suffered this loss.
    pub(in crate::tools) fn add(&mut self, description: &'static str, name: String) {
        let (count, names) = self.0.entry(description).or_default();
        // The cells of one key come one after another.
        let is_repeated =
            self.1.replace((description, name.clone())).is_some_and(|last| last == (description, name.clone()));
        if is_repeated || names.contains(&one_line(&name)) {
            return;
        }
        *count += 1;
        if names.len() < SHOWN_NAMES {
            names.push(one_line(&name));
        }
    }

    pub(in crate::tools) fn has_lost_data(&self) -> bool {
        !self.0.is_empty()
    }

    /// Describes each kind of loss.
    pub(in crate::tools) fn lines(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(description, (count, names))| {
            let more = count - names.len() as u64;
            let more = if more > 0 { format!(", and {more} more") } else { String::new() };
            format!("{description}: {}{more}", names.join(", "))
        })
    }

    /// Prints the losses to standard error.
    ///
    /// # Errors
    /// [`Error::NotWell`] if there are any, and they are not accepted.
    pub(in crate::tools) fn report(&self, are_accepted: bool) -> Result<(), Error> {
        self.lines().for_each(|line| say_last(&line));
        if self.0.is_empty() || are_accepted {
            return Ok(());
        }
        let why =
            "the copy is not exact (see above); everything else was copied. With --accept-losses this is not an error";
        Err(Error::NotWell(why.to_owned()))
    }
}
