//! An app that meets a value of its next version, written against release 0.3.0, where its copy then no longer opens.
//!
//! `stuck_device DIRECTORY URL` leaves a directory in that state. The tests open it as built now.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use client::{Client, Options};
use crdt::causal::{DecodeError, Reader, Reason};
use crdt::prelude::*;

/// An enum with so many variants.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Priority<const VARIANTS: u8>(pub(crate) u8);

impl<const VARIANTS: u8> crdt::ItemBytes for Priority<VARIANTS> {
    const NAME: &'static str = "priority";

    fn write_item(&self, _: Option<&Self>, out: &mut Vec<u8>) {
        out.push(self.0);
    }

    fn read_item(_: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let [byte] = from.array()?;
        if byte < VARIANTS { Ok(Self(byte)) } else { Err(from.refuse(Reason::OtherKind(byte))) }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
pub(crate) struct Ticket<const VARIANTS: u8> {
    pub(crate) priority: LwwRegister<Priority<VARIANTS>>,
    pub(crate) notes: Text,
    unknown: Unknown,
}

#[cfg_attr(test, expect(dead_code, reason = "the tests use the types"))]
fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, directory, url] = &arguments[..] else { return Err("usage: stuck_device DIRECTORY URL".into()) };
    let open = |name, options| Client::open(Path::new(directory).join(name), options);
    open("old", Options::new([url]).offline())?.open::<Ticket<2>>("ticket")?.edit(|it| it.notes().push("work"))?;
    let new = open("new", Options::new([url]))?;
    let ticket = new.open::<Ticket<3>>("ticket")?;
    ticket.edit(|it| it.priority().set(Priority(2)))?;
    ticket.wait_synced(Duration::from_secs(30)).map_err(|status| format!("{status:?}"))?;
    // This run uploads the edit without its type, and merges the new variant on the way.
    let old = open("old", Options::new([url]))?;
    while !old.unsent()?.is_empty() {
        std::thread::sleep(Duration::from_millis(10));
    }
    old.open::<Ticket<2>>("ticket").map_or(Ok(()), |_| Err("the copy still opens".into()))
}
