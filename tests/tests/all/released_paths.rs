//! Every public path of the four crates at the released commit 617f1f0. This file must compile in every later release:
//! paths may be added to it, and none removed. Methods, fields and variants are in `tests/src/released_members.md`.
#![expect(deprecated, reason = "a deprecated path must keep working")]
#![expect(unused_imports, reason = "naming them is the test")]

mod release_0_2;
mod release_0_3;

mod causal_paths {
    use causal::{
        Actor, ActorBytes, CausalContext, Causality, DecodeError, Dot, DotFun, DoubleSpentDot, Dvv, DvvSet, EventSet,
        FarFuture, Gap, Hlc, HybridClock, Incarnation, IntervalSet, JoinOutcome, Lease, Leased, MAX_COUNTER,
        MAX_TEXT_ACTOR_BYTES, MintError, Minter, NoSuccessor, NodeClock, Once, Reader, Reason, Run, Seal, Siblings,
        StableCut, Stripped, Token, TokenError, ValueBytes, VersionVector, Versions, Watermarks, dvv,
    };
}

mod causal_dvv_paths {
    use causal::dvv::{Dvv, Version, discard, event, join, sync, update};
}

mod crdt_paths {
    use crdt::{
        AwMap, AwSet, Batch, BoundedCounter, Boxed, Content, Contribution, Counter, Cursor, Deadline, Decimal, Delta,
        Digest, Document, DotMap, DotSet, DotStore, DwFlag, Edit, Entries, Entry, Error, EwFlag, Expiring, GCounter,
        GSet, Held, Hlc, Hll, ItemBytes, KeyBytes, Lattice, LatticeBytes, Log, LwwRegister, LwwSet, MAX_DEPTH, Mark,
        MaxRegister, MinRegister, MvRegister, NotADecimal, Num, Owner, Payload, PayloadBytes, Place, PnCounter,
        Records, Replica, RwSet, Scalar, Seen, Seq, Shortage, Stamped, State, StoreBytes, StoreReader, StoreWriter,
        Stored, StoredLattice, Tallies, Tally, Text, Visit, Wanted, ZSet, causal, dot_store, laws, reading,
        store_bytes,
    };
}

mod crdt_laws_paths {
    use crdt::laws::{
        Arbitrary, Change, DocumentWriting, Editing, Event, Failure, Gen, In, Mode, Nested, Owned, Sent, Site,
        Specified, SpecifiedLattice, Step, Subject, Typed, Visible, check, find, types,
    };
}

mod crdt_laws_types_paths {
    use crdt::laws::types::{Counting, Ending, Keeping, Switching, Writing};
}

mod crdt_reading_paths {
    use crdt::reading::{Cell, Sibling, is_present, latest, number, parse_integer, siblings, tallies, winner};
}

mod replica_paths {
    use replica::{
        Action, Actor, Answer, Application, Ask, BEAT_MS, Batch, BatchSeq, ByteString, Callers, Capabilities, Cell,
        CellId, CellKind, CellState, Change, ClockNote, Cluster, ClusterAction, ClusterId, Compared, Comparison,
        Contents, Context, Core, Counts, Cursor, DAMAGED, DEFAULT_REPLICAS, Decisions, Detector, Dot, Durability,
        Entry, Event, FANOUT, Failure, Found, Gossip, HashTree, HedgeCount, Holder, Incarnation, KeyHash, KeyState,
        Keys, LAST_WORDS_MS, LEAVES, Layout, LayoutChange, Layouts, MAX_CAPACITY, MAX_DECISION_BYTES,
        MAX_DECISION_NAME_BYTES, MAX_DECISIONS, MAX_DECISIONS_BYTES, MAX_REPLICAS, MAX_RUN_EVENTS, MAX_STRETCH_PERCENT,
        MAX_ZONE_BYTES, Mapped, Medium, Member, Members, MemoryStore, MergeNote, MergeReport, Message, MissingKeys,
        Move, NEVER, Next, NoProcedures, NodeId, Noted, Now, Objection, Observed, Operation, Opinion, OwnerReport,
        Owners, PARTITIONS, Part, PartitionId, PartitionSet, PeerEntropy, Place, Plan, Position, Presence, Procedures,
        Proposal, Quorum, QuorumKind, REFUSED_MS, Read, Receipt, Refused, Repeats, Replicas, Request, RequestId,
        Residual, Role, SILENCE_MS, SLOTS, Scales, Seen, Service, Settings, Standing, Start, StatedCell, Step, Store,
        StoreError, StreamedRange, Sweep, Swim, TICK_MS, Tells, Ticket, Undecided, View, Visit, VisitCell, Weight,
        Word, Write, WriteNote, Written, introduce_anew, merge_scan, plan, prefix_end, world,
    };
}

mod replica_world_paths {
    use replica::world::{Clients, Dice, Fault, Oracle, Outcome, Plan, START_WALL_MS, Sabotage, Scene, Session, run};
}

mod server_paths {
    use server::{
        acl, buckets, clients, command, config, configuration, connection, crowd, cursors, demo, disk, drain, dump,
        engine, error, fault, functions, gather, geo, glob, http, identity, jobs, latency, logs, merges, metrics,
        monitors, nameplate, node, notifications, pause, peer, place, procedures, pubsub, recovery, resp, scripts,
        seen, session, signals, slots, slow_log, stats, stream, supervisor, tls, token, tools, tracking, waiting,
        worker,
    };
}

mod server_acl_paths {
    use server::acl::{Acl, Rights, User};
}

mod server_buckets_paths {
    use server::buckets::{Bucket, Buckets, MAX_BUCKETS, encode, name_of};
}

mod server_clients_paths {
    use server::clients::{Client, ClientType, Clients, Seat};
}

mod server_command_paths {
    use server::command::{
        Arguments, Command, KeyPlaces, Mode, Tracking, ends_with_client, find, is_held_up, is_in_turn, run,
    };
}

mod server_config_paths {
    use server::config::{Config, MAX_NAME_BYTES, MAX_VALUE_BYTES, Placement, ServeOptions, Setting};
}

mod server_configuration_paths {
    use server::configuration::{File, InForce, Origin, check_environment, in_force, show, with_environment};
}

mod server_connection_paths {
    use server::connection::{Outbox, SlotId, accept};
}

mod server_crowd_paths {
    use server::crowd::{Crowd, HELD_BYTES, Turn};
}

mod server_cursors_paths {
    use server::cursors::{Cursors, Foreign};
}

mod server_demo_paths {
    use server::demo::{DemoOptions, run};
}

mod server_disk_paths {
    use server::disk::{Disk, DiskView, Durability, OnProgress, Piece, Progress};
}

mod server_drain_paths {
    use server::drain::{Drain, Stage};
}

mod server_dump_paths {
    use server::dump::{Contents, Dump, score_of, score_text, set_deadline};
}

mod server_engine_paths {
    use server::engine::{
        Complete, EVERYTHING, Edits, Engine, EngineError, EngineKind, KeyRange, Loss, Mended, Pace, Sync, VisitRecord,
        Wanted, bears_panic, mend, open,
    };
}

mod server_error_paths {
    use server::error::Error;
}

mod server_fault_paths {
    use server::fault::Faults;
}

mod server_functions_paths {
    use server::functions::{Function, Functions, Library, name_of};
}

mod server_gather_paths {
    use server::gather::{Begun, Finish, Gather, Step, Wait};
}

mod server_geo_paths {
    use server::geo::{Area, Place};
}

mod server_glob_paths {
    use server::glob::matches;
}

mod server_identity_paths {
    use server::identity::{Identity, lock};
}

mod server_jobs_paths {
    use server::jobs::{Job, What};
}

mod server_latency_paths {
    use server::latency::{Family, Histogram, Latencies};
}

mod server_logs_paths {
    use server::logs::{LogFormat, say_last, start};
}

mod server_merges_paths {
    use server::merges::{CHANNEL, describe, dot_name, type_name};
}

mod server_metrics_paths {
    use server::metrics::{Lack, render};
}

mod server_monitors_paths {
    use server::monitors::Monitors;
}

mod server_nameplate_paths {
    use server::nameplate::{Nameplate, Plate};
}

mod server_node_paths {
    use server::node::{Node, Running, wall, wall_ms};
}

mod server_notifications_paths {
    use server::notifications::{Flags, Notifications, event};
}

mod server_pause_paths {
    use server::pause::{Pause, Paused};
}

mod server_peer_paths {
    use server::peer::{
        Capabilities, Counters, Hello, IN_ORDER_BYTES, Lane, Owed, PeerFrame, Peers, Reply, Versions, Welcome,
        set_faults,
    };
}

mod server_place_paths {
    use server::place::Place;
}

mod server_procedures_paths {
    use server::procedures::{Call, Commands, Conditions, said};
}

mod server_pubsub_paths {
    use server::pubsub::{Delivery, Messages, PubSub, Subscriber, Topic};
}

mod server_recovery_paths {
    use server::recovery::WhenDamaged;
}

mod server_resp_paths {
    use server::resp::{
        Access, DoubleText, IntegerText, Limits, Protocol, ProtocolError, Reply, Scan, Scanner, parse_integer,
    };
}

mod server_scripts_paths {
    use server::scripts::{Scripts, sha1_hex};
}

mod server_seen_paths {
    use server::seen::{AT_ONCE, Seen};
}

mod server_session_paths {
    use server::session::{Coverage, Events, LastWrite, Quorums, Replies, Session, Transaction, Watched};
}

mod server_signals_paths {
    use server::signals::Signals;
}

mod server_slots_paths {
    use server::slots::Slots;
}

mod server_slow_log_paths {
    use server::slow_log::SlowLog;
}

mod server_stats_paths {
    use server::stats::Stats;
}

mod server_stream_paths {
    use server::stream::{EntryId, LastGiven, group, pack, unpack};
}

mod server_stream_group_paths {
    use server::stream::group::{
        Consumer, Delivery, Group, Notes, Progress, beside_entries, groups, last_given, note_beside_entries,
    };
}

mod server_supervisor_paths {
    use server::supervisor::{ready, stopping};
}

mod server_tls_paths {
    use server::tls::{Certificates, Duplex, NODE_NAME, PeerTls, TlsOptions};
}

mod server_token_paths {
    use server::token::Seals;
}

mod server_tools_paths {
    use server::tools::{
        Address, BackupOptions, BenchOptions, DoctorOptions, ImportOptions, JoinOptions, LayoutOptions, LeaveOptions,
        Origin, ReplaceOptions, RestoreOptions, ScrubOptions, ServerOptions, StatusOptions, Trust, backup, bench,
        doctor, import, join, layout, leave, replace, restore, scrub, status,
    };
}

mod server_tracking_paths {
    use server::tracking::Tracking;
}

mod server_waiting_paths {
    use server::waiting::{Waiting, WaitingClients};
}

mod server_worker_paths {
    use server::worker::{FromPeer, ToWorker, Worker, WorkerRef, worker_of};
}
