//! The module paths and types that only programs of earlier releases use.

pub(crate) mod step;

pub mod buckets {
    pub use crate::keyspace::buckets::{Bucket, Buckets, MAX_BUCKETS, encode, name_of};
}

pub mod configuration {
    pub use crate::config::sources::{File, InForce, Origin, check_environment, in_force, show, with_environment};
}

pub mod connection {
    pub use crate::runtime::connection::accept;
    pub use crate::runtime::outbox::{Outbox, SlotId};
}

pub mod crowd {
    pub use crate::clients::admission::{Admission as Crowd, HELD_BYTES, Turn};
}

pub mod cursors {
    pub use crate::keyspace::cursors::{Cursors, Foreign};
}

pub mod demo {
    pub use crate::tools::demo::{DemoOptions, run};
}

pub mod disk {
    pub use crate::storage::disk::{Disk, Durability, OnProgress, Progress};
    pub use crate::storage::disk::{DiskView, Piece};
}

pub mod drain {
    pub use crate::node::drain::{Drain, Stage};
}

pub mod dump {
    pub use crate::keyspace::dump::{Contents, Dump, score_of, score_text, set_deadline};
}

pub mod engine {
    pub use crate::storage::engine::{
        Complete, EVERYTHING, Edits, Engine, EngineError, EngineKind, KeyRange, Loss, Mended, Pace, Sync, VisitRecord,
        Wanted, bears_panic, mend, open,
    };
}

pub mod fault {
    pub use crate::peer::fault::Faults;
}

pub mod functions {
    pub use crate::keyspace::functions::{Function, Functions, Library, name_of};
}

pub mod gather {
    pub use crate::request::step::{Finish, Step, Wait};
    pub use crate::runtime::worker::gather::{Gather, InFlight as Begun};
}

pub mod geo {
    pub use crate::keyspace::geo::{Area, Place};
}

pub mod identity {
    pub use crate::storage::identity::{Identity, lock};
}

pub mod jobs {
    pub use crate::command::map_reduce::{Job, What};
}

pub mod latency {
    pub use crate::telemetry::latency::{Family, Histogram, Latencies};
}

pub mod logs {
    pub use crate::os::logging::{LogFormat, say_last, start};
}

pub mod merges {
    pub use crate::keyspace::merge_report::{CHANNEL, describe, dot_name, type_name};
}

pub mod metrics {
    pub use crate::http::metrics::{Lack, render};
}

pub mod monitors {
    pub use crate::clients::monitors::Monitors;
}

pub mod nameplate {
    pub use crate::storage::node_file::{NodeFile as Nameplate, NodeMetadata as Plate};
}

pub mod notifications {
    pub use crate::clients::notifications::{Notifications, event};
    pub use crate::config::notify_flags::Flags;
}

pub mod pause {
    pub use crate::clients::pause::{Pause, Paused};
}

pub mod place {
    pub use crate::net::address::Place;
}

pub mod procedures {
    pub use crate::command::procedures::Commands;
    pub use crate::request::call::{Call, Conditions, said};
}

pub mod pubsub {
    pub use crate::clients::pubsub::{Delivery, Messages, PubSub, Subscriber, Topic};
}

pub mod recovery {
    pub use crate::config::WhenDamaged;
}

pub mod scripts {
    pub use crate::keyspace::scripts::{Scripts, sha1_hex};
}

pub mod seen {
    pub use crate::request::session_clock::{AT_ONCE, Seen};
}

pub mod session {
    pub use crate::keyspace::quorums::Quorums;
    pub use crate::request::session::{Coverage, Events, LastWrite, Replies, Session, Transaction, Watched};
}

pub mod signals {
    pub use crate::os::signals::Signals;
}

pub mod slots {
    pub use crate::keyspace::slots::Slots;
}

pub mod slow_log {
    pub use crate::telemetry::slow_log::SlowLog;
}

pub mod stats {
    pub use crate::telemetry::stats::Stats;
}

pub mod stream {
    pub use crate::keyspace::stream::{EntryId, LastGiven, group, pack, unpack};
}

pub mod supervisor {
    pub use crate::os::systemd::{ready, stopping};
}

pub mod tls {
    pub use crate::net::tls::{Certificates, Duplex, NODE_NAME, PeerTls, TlsOptions};
}

pub mod token {
    pub use crate::keyspace::token::Seals;
}

pub mod tracking {
    pub use crate::clients::tracking::Tracking;
}

pub mod waiting {
    pub use crate::clients::blocked::{Waiting, WaitingClients};
}

pub mod worker {
    pub use crate::node::mailbox::{FromPeer, ToWorker, worker_of};
    pub use crate::runtime::worker::{Worker, WorkerRef};
}
