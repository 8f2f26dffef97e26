//! The table of all commands.

use std::sync::Once;

use crate::access::Catalog;
use crate::admin::dot::{anti_entropy, buckets, faults, layout, loss, status, with};
use crate::admin::settings::{cluster_commands, commands as settings};
use crate::admin::users::{cluster_commands as users, commands as acl};
use crate::admin::{cluster, connection, info, latency, reflection, sentinel, server, wait};
use crate::backup::export;
use crate::backup::saves::commands as snapshots;
use crate::backup::snapshot::commands as snapshot;
use crate::conflicts::{causal, show};
use crate::documents::{commands as devices, json};
use crate::feeds::commands as changes;
use crate::moves::commands as slots;
use crate::pipeline::spec::categories::{categories, categories_of_sub};
use crate::pipeline::spec::{Command, registry};
use crate::pipeline::transactions;
use crate::pubsub::commands;
use crate::pubsub::monitors::command;
use crate::scripts::{coverage, eval, functions};
use crate::types::{
    bits, copies, expiry, field_expiry, geo, hashes, hyperloglog, keys, lcs, lists, sets, sorted, sorting, streams,
    strings,
};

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
        crate::conflicts::json::COMMANDS,
        json::writes::COMMANDS,
        json::arrays::COMMANDS,
        json::numbers::COMMANDS,
        commands::COMMANDS,
        info::COMMANDS,
        settings::COMMANDS,
        reflection::COMMANDS,
        server::COMMANDS,
        latency::COMMANDS,
        snapshots::COMMANDS,
        sentinel::COMMANDS,
        causal::COMMANDS,
        show::COMMANDS,
        crate::history::commands::COMMANDS,
        export::COMMANDS,
        devices::COMMANDS,
        with::COMMANDS,
        anti_entropy::COMMANDS,
        faults::COMMANDS,
        layout::COMMANDS,
        loss::COMMANDS,
        transactions::COMMANDS,
        eval::COMMANDS,
        functions::COMMANDS,
        coverage::COMMANDS,
        status::COMMANDS,
        buckets::COMMANDS,
        cluster_commands::COMMANDS,
        users::COMMANDS,
        changes::COMMANDS,
        slots::COMMANDS,
        snapshot::COMMANDS,
        wait::COMMANDS,
        command::COMMANDS,
    ]
    .into_iter()
    .flatten()
}

/// The commands and subcommands as ACL rules name them.
fn acl_catalog() -> Catalog {
    let mut catalog = Catalog::default();
    all().for_each(|command| catalog.add(command.name, &categories(command)));
    for command in all() {
        let subcommands = command.subcommands.iter().map(|sub| (sub.name, categories_of_sub(command, sub)));
        catalog.add_subcommands(command.name, subcommands);
    }
    catalog
}

/// Fills the command registry and the ACL catalog. A node does this when it starts; later calls have no effect.
pub(crate) fn install() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        registry::fill(all().collect());
        acl_catalog().install();
    });
}
