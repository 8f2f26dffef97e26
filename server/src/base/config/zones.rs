//! The flags that place a node among others: its seeds, its zone and the locality of its requests.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgMatches, Args, Command, FromArgMatches};
use replica::{Locality, MAX_ZONE_BYTES};

use crate::base::config::Label;
use crate::base::net::address::Place;

/// Every address of `--join`. The field `join` of [`ServeOptions`](super::ServeOptions) has only the first.
#[derive(Clone, Debug, Default)]
pub struct Seeds(pub Vec<Place>);

impl FromArgMatches for Seeds {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.get_many("join").into_iter().flatten().cloned().collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        if matches.contains_id("join") {
            *self = Self::from_arg_matches(matches)?;
        }
        Ok(())
    }
}

impl Args for Seeds {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// Returns the locality with this name, in any case.
pub(crate) fn locality_named(name: &str) -> Option<Locality> {
    [Locality::Cluster, Locality::Zone].into_iter().find(|it| name_of(*it).eq_ignore_ascii_case(name))
}

pub(crate) fn name_of(locality: Locality) -> &'static str {
    if locality == Locality::Zone { "zone" } else { "cluster" }
}

pub(crate) fn locality() -> impl TypedValueParser<Value = Locality> {
    PossibleValuesParser::new(["cluster", "zone"]).map(|name| locality_named(&name).unwrap_or_default())
}

pub(crate) fn zone() -> impl TypedValueParser<Value = String> {
    Label.try_map(|name| match name.len() {
        1..=MAX_ZONE_BYTES => Ok(name),
        bytes => Err(format!("a zone's name must have 1 to {MAX_ZONE_BYTES} bytes, and this has {bytes}")),
    })
}
