//! The public paths that release 9bbccc8 added.

mod causal_paths {
    use causal::{ActorId, FileLease, Loaded, OwnedFile};
}

mod crdt_paths {
    use crdt::{
        ActorId, Bias, ChangeEvent, ChangeKind, Crdt, Directory, Durable, Json, List, Loaded, Memory, OpenError,
        Options, Patch, PathSegment, Serde, Storage, SyncError, SyncSession, Syncable, TextCursor, TextOffset, Unit,
        Unknown, Unserializable, sync,
    };
}

mod crdt_hub_paths {
    use crdt::hub::{
        Author, Device, DeviceError, Hub, Lives, MAX_PRESENCE_BYTES, Opening, Part, Peer, Problem, ProblemKind,
        Request, SUBPROTOCOL, Secret, Status, Subscription, Task,
    };
}

mod crdt_laws_paths {
    use crdt::laws::{Arranging, Compacting, Cursors, JsonEdit, Mirrored, Undoing, WithUndo, replay};
}

mod crdt_prelude_paths {
    use crdt::prelude::{
        ActorId, AwMap, AwSet, Bias, Boxed, ChangeEvent, ChangeKind, Counter, Crdt, Document, Durable, DwFlag, Edit,
        EditError, EwFlag, Json, List, Log, LwwRegister, LwwSet, MaxRegister, MinRegister, MvRegister, Num,
        PathSegment, RwSet, Seq, Serde, SyncSession, Text, Unit, Unknown, ZSet, sync,
    };
}

mod crdt_rules_paths {
    use crdt::rules::{Label, NEVER, Ttls};
}

mod crdt_rules_number_paths {
    use crdt::rules::number::{addends, is_base, is_increment, parse, sum, value};
}

mod crdt_rules_rank_paths {
    use crdt::rules::rank::{MIDDLE, first, last};
}

mod crdt_rules_reading_paths {
    use crdt::rules::reading::{Cell, Sibling, is_present, latest, number, parse_integer, siblings, tallies, winner};
}

mod replica_paths {
    use replica::{
        AckLevel, CrossCall, CrossJob, CrossJobResult, Crossed, Exposure, FULL_MESH_NODES, HEARTBEAT_MS, HintStats,
        Job, JobOutcome, JobResult, KeyCount, LOG_KEY_BYTES, Locality, Locate, Namespace, ReadBudget, Reservation,
        RetryPolicy, Usage, ZoneLag, partition_of_record, removed_prefix,
    };
}

mod replica_sim_paths {
    use replica::sim::{Clients, Dice, Fault, Oracle, Outcome, Plan, START_WALL_MS, Sabotage, Scene, Session, run};
}

mod server_clients_paths {
    use server::clients::ConnectionPermit;
}

mod server_clients_admission_paths {
    use server::clients::admission::{Admission, HELD_BYTES, Turn};
}

mod server_clients_blocked_paths {
    use server::clients::blocked::{Waiting, WaitingClients};
}

mod server_clients_monitors_paths {
    use server::clients::monitors::Monitors;
}

mod server_clients_notifications_paths {
    use server::clients::notifications::{Notifications, event};
}

mod server_clients_pause_paths {
    use server::clients::pause::{Pause, Paused};
}

mod server_clients_pubsub_paths {
    use server::clients::pubsub::{Delivery, Messages, PubSub, Subscriber, Topic};
}

mod server_clients_rooms_paths {
    use server::clients::rooms::{News, Presence};
}

mod server_clients_tracking_paths {
    use server::clients::tracking::Tracking;
}

mod server_command_paths {
    use server::command::KeySpec;
}

mod server_command_map_reduce_paths {
    use server::command::map_reduce::{Job, What};
}

mod server_command_procedures_paths {
    use server::command::procedures::Commands;
}

mod server_config_paths {
    use server::config::{AppendFsync, Bind, EvictionPolicy, Seeds, SyncOptions, WhenDamaged};
}

mod server_config_notify_flags_paths {
    use server::config::notify_flags::Flags;
}

mod server_config_redis_paths {
    use server::config::redis::{Translated, translate};
}

mod server_config_sources_paths {
    use server::config::sources::{File, InForce, Origin, check_environment, in_force, show, with_environment};
}

mod server_http_metrics_paths {
    use server::http::metrics::{Lack, render};
}

mod server_keyspace_buckets_paths {
    use server::keyspace::buckets::{Bucket, Buckets, MAX_BUCKETS, encode, name_of};
}

mod server_keyspace_cursors_paths {
    use server::keyspace::cursors::{Cursors, Foreign};
}

mod server_keyspace_dump_paths {
    use server::keyspace::dump::{Contents, Dump, score_of, score_text, set_deadline};
}

mod server_keyspace_functions_paths {
    use server::keyspace::functions::{Function, Functions, Library, name_of};
}

mod server_keyspace_geo_paths {
    use server::keyspace::geo::{Area, Place};
}

mod server_keyspace_merge_report_paths {
    use server::keyspace::merge_report::{CHANNEL, describe, dot_name, type_name};
}

mod server_keyspace_quorums_paths {
    use server::keyspace::quorums::Quorums;
}

mod server_keyspace_scripts_paths {
    use server::keyspace::scripts::{Scripts, sha1_hex};
}

mod server_keyspace_slots_paths {
    use server::keyspace::slots::Slots;
}

mod server_keyspace_stream_paths {
    use server::keyspace::stream::{EntryId, LastGiven, pack, unpack};
}

mod server_keyspace_stream_group_paths {
    use server::keyspace::stream::group::{
        Consumer, Delivery, Group, Notes, Progress, beside_entries, groups, last_given, note_beside_entries,
    };
}

mod server_keyspace_token_paths {
    use server::keyspace::token::Seals;
}

mod server_net_address_paths {
    use server::net::address::Place;
}

mod server_net_tls_paths {
    use server::net::tls::{Certificates, Duplex, NODE_NAME, PeerTls, TlsOptions};
}

mod server_node_drain_paths {
    use server::node::drain::{Drain, Stage};
}

mod server_node_faults_paths {
    use server::node::faults::set_faults;
}

mod server_node_mailbox_paths {
    use server::node::mailbox::{FromPeer, ToWorker, worker_of};
}

mod server_os_clock_paths {
    use server::os::clock::{wall, wall_ms};
}

mod server_os_logging_paths {
    use server::os::logging::{LogFormat, say_last, start};
}

mod server_os_signals_paths {
    use server::os::signals::{Hangups, Signals};
}

mod server_os_systemd_paths {
    use server::os::systemd::{ready, stopping};
}

mod server_peer_paths {
    use server::peer::CreditGuard;
}

mod server_peer_fault_paths {
    use server::peer::fault::Faults;
}

mod server_request_call_paths {
    use server::request::call::{Call, Conditions, said};
}

mod server_request_session_paths {
    use server::request::session::{Choice, Coverage, Events, LastWrite, Mode, Replies, Session, Transaction, Watched};
}

mod server_request_session_clock_paths {
    use server::request::session_clock::{AT_ONCE, Seen};
}

mod server_request_step_paths {
    use server::request::step::{Finish, Step, Wait};
}

mod server_runtime_connection_paths {
    use server::runtime::connection::accept;
}

mod server_runtime_outbox_paths {
    use server::runtime::outbox::{Outbox, SlotId};
}

mod server_runtime_worker_paths {
    use server::runtime::worker::{Worker, WorkerRef};
}

mod server_runtime_worker_gather_paths {
    use server::runtime::worker::gather::{Gather, InFlight};
}

mod server_storage_disk_paths {
    use server::storage::disk::{Disk, DiskView, Durability, OnProgress, Piece, Progress};
}

mod server_storage_engine_paths {
    use server::storage::engine::{
        Complete, EVERYTHING, Edits, Engine, EngineError, EngineKind, KeyRange, Loss, Mended, Pace, Sync, VisitRecord,
        Wanted, bears_panic, mend, open,
    };
}

mod server_storage_identity_paths {
    use server::storage::identity::{Identity, lock};
}

mod server_storage_node_file_paths {
    use server::storage::node_file::{NodeFile, NodeMetadata};
}

mod server_telemetry_latency_paths {
    use server::telemetry::latency::{Family, Histogram, Latencies};
}

mod server_telemetry_slow_log_paths {
    use server::telemetry::slow_log::SlowLog;
}

mod server_telemetry_stats_paths {
    use server::telemetry::stats::Stats;
}

mod server_tools_paths {
    use server::tools::{TokenOptions, token};
}

mod server_tools_demo_paths {
    use server::tools::demo::{DemoOptions, run};
}

mod client_paths {
    use client::{
        ChangeEvent, ChangeKind, Client, DeviceError, Document, Event, Json, OpenError, Options, PathSegment, Peer,
        Problem, ProblemKind, Status, Unit, Value, crdt, json,
    };
}

mod laws_paths {
    use laws::{
        Bound, Check, Command, Delivery, Diagram, Edit, Error, Failure, History, Program, Replica, Rng, Row, Settings,
        Spec, Value,
    };
}

mod laws_spec_paths {
    use laws::spec::{
        AddWinsMap, AddWinsSet, Converges, Counter, CounterCommand, GrowOnlyCounter, GrowOnlySet, Json, List,
        ListCommand, ListWithoutInterleaving, LwwMap, LwwRegister, MapCommand, MapOfSets, MapOfSetsCommand,
        MultiValueMap, MultiValueRegister, RegisterCommand, RemoveWinsSet, SetCommand, Spec, expect,
    };
}
