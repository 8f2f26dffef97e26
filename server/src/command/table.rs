//! The table of all commands.

use crate::acl::Catalog;
use crate::command::admin::{
    acl, cluster, connection, info, latency, monitor, pubsub, reflection, sentinel, server, settings, snapshots, wait,
};
use crate::command::data::{
    bits, copies, expiry, field_expiry, geo, hashes, hyperloglog, json, keys, lcs, lists, sets, sorted, sorting,
    streams, strings,
};
use crate::command::dot::{
    anti_entropy, buckets, causal, changes, config, coverage, devices, export, faults, layout, loss, show, slots,
    snapshot, status, users, with,
};
use crate::command::spec::Command;
use crate::command::spec::categories::{categories, categories_of_sub};
use crate::command::{scripting, transactions};

pub(crate) fn all() -> impl Iterator<Item = &'static Command> {
    [
        connection::COMMANDS,
        acl::COMMANDS,
        cluster::COMMANDS,
        keys::COMMANDS,
        expiry::COMMANDS,
        copies::COMMANDS,
        strings::COMMANDS,
        lcs::COMMANDS,
        bits::COMMANDS,
        hyperloglog::COMMANDS,
        lists::COMMANDS,
        streams::COMMANDS,
        streams::groups::COMMANDS,
        streams::pending::COMMANDS,
        streams::info::COMMANDS,
        sorted::COMMANDS,
        geo::COMMANDS,
        sorting::COMMANDS,
        sets::COMMANDS,
        hashes::COMMANDS,
        field_expiry::COMMANDS,
        json::reads::COMMANDS,
        json::writes::COMMANDS,
        json::arrays::COMMANDS,
        json::numbers::COMMANDS,
        pubsub::COMMANDS,
        info::COMMANDS,
        settings::COMMANDS,
        reflection::COMMANDS,
        server::COMMANDS,
        latency::COMMANDS,
        snapshots::COMMANDS,
        sentinel::COMMANDS,
        causal::COMMANDS,
        show::COMMANDS,
        export::COMMANDS,
        devices::COMMANDS,
        with::COMMANDS,
        anti_entropy::COMMANDS,
        faults::COMMANDS,
        layout::COMMANDS,
        loss::COMMANDS,
        transactions::COMMANDS,
        scripting::COMMANDS,
        scripting::functions::COMMANDS,
        coverage::COMMANDS,
        status::COMMANDS,
        buckets::COMMANDS,
        config::COMMANDS,
        users::COMMANDS,
        changes::COMMANDS,
        slots::COMMANDS,
        snapshot::COMMANDS,
        wait::COMMANDS,
        monitor::COMMANDS,
    ]
    .into_iter()
    .flatten()
}

/// The commands and subcommands as ACL rules name them.
pub(super) fn acl_catalog() -> Catalog {
    let mut catalog = Catalog::default();
    all().for_each(|command| catalog.add(command.name, &categories(command)));
    for command in all() {
        let subcommands = command.subcommands.iter().map(|sub| (sub.name, categories_of_sub(command, sub)));
        catalog.add_subcommands(command.name, subcommands);
    }
    catalog
}
