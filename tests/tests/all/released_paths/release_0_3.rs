//! The documented paths that release f53710d added.

mod client_paths {
    use client::{Collection, CollectionError, CollectionEvent, TypedDocument, TypedDocuments};
}

mod crdt_app_paths {
    use crdt::app::{
        Directory, Durable, Edit, Error, Memory, OpenError, Options, Storage, SyncError, SyncSession, sync,
    };
}

mod crdt_custom_paths {
    use crdt::custom::{
        DotMap, DotSet, DotStore, ItemBytes, KeyBytes, Payload, PayloadBytes, StoreBytes, StoreReader, StoreWriter,
    };
}

mod crdt_data_paths {
    use crdt::data::{
        AwMap, AwSet, BoundedCounter, Boxed, Counter, Cursor, Deadline, DwFlag, EwFlag, Expiring, GCounter, GSet, Hll,
        Json, List, Log, LwwRegister, LwwSet, Map, MaxRegister, MinRegister, MvRegister, Num, Owner, PnCounter, RwSet,
        Seq, Serde, Text, Unknown, ZSet,
    };
}

mod crdt_deltas_paths {
    use crdt::deltas::{Batch, Delta, Digest, Lattice, Patch, Records, Replica, State, Stored, StoredLattice};
}

mod crdt_events_paths {
    use crdt::events::{Bias, ChangeEvent, ChangeKind, PathSegment, TextCursor, TextOffset, Unit};
}

mod crdt_hub_paths {
    use crdt::hub::{Content, Horizon, Typed, Untyped};
}

mod laws_spec_paths {
    use laws::spec::{Document, DocumentCommand, DocumentValue};
}

mod replica_driver_paths {
    use replica::driver::{
        Action, Actor, Batch, Cluster, ClusterAction, Core, DEFAULT_REPLICAS, Event, Gossip, Incarnation, Member,
        MemoryStore, Message, NodeId, Now, PARTITIONS, PartitionId, PartitionSet, RequestId, Settings, Store,
        StoreError, TICK_MS, View,
    };
}

mod replica_service_paths {
    use replica::service::{
        Answer, Application, Ask, ByteString, CellId, CellKind, CellState, Failure, Found, Keys, Mapped, Next,
        Operation, Procedures, Quorum, QuorumKind, Read, Request, Service, Step, Sweep, Write, Written,
    };
}

mod server_paths {
    use server::{Builder, Embedded, Error, Node, Running, ServeOptions, Signals};
}
