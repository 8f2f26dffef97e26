//! Command-line tools for status, placement, diagnosis, benchmarks, backup and import. They connect to running nodes as
//! ordinary clients.

mod backup;
mod bench;
mod client;
mod cluster;
mod conflicts;
mod copy;
pub mod demo;
mod doctor;
mod dump_file;
mod follow;
mod import;
mod layout;
mod membership;
pub(crate) mod own;
mod progress;
mod scrub;
mod slots;
mod status;
mod table;
mod tls;
mod token;

pub use backup::{BackupOptions, RestoreOptions, backup, restore};
pub use bench::{BenchOptions, bench};
pub use client::{Address, ServerOptions};
pub use conflicts::{ConflictsOptions, conflicts};
pub use doctor::{DoctorOptions, doctor};
pub use import::{ImportOptions, Origin, import};
pub use layout::{LayoutOptions, layout};
pub use membership::{JoinOptions, LeaveOptions, ReplaceOptions, join, leave, replace};
pub use scrub::{ScrubOptions, scrub};
pub use status::{StatusOptions, status};
pub use tls::Trust;
pub use token::{TokenOptions, token};
