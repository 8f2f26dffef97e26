//! Nodes as people run them: real processes, spoken to by Redis, by HTTP and by the commands of `dotted`.
//!
//! They are one program, as each would have to be linked with the whole server.

mod acl;
mod advertise;
mod authority;
mod bad_input;
mod buckets;
mod clients;
mod commands;
mod compat;
mod configuration;
mod conformance;
mod copies;
mod damage;
mod dashboard;
mod deadlines;
mod deploy;
mod doctor;
mod drain;
mod durability;
mod expiry;
mod full_disk;
mod http;
mod joining;
mod killed;
mod layout;
mod layout_tools;
mod load;
mod long_members;
mod memory;
mod modes;
mod notifications;
mod overload;
mod page;
mod partition_transcript;
mod peer_port;
mod reference;
mod reload;
mod scripts;
mod sessions;
mod streams;
mod support;
mod sweeps;
mod tls_tools;
mod tools;
mod tracking;
