//! Command-line tools for status, placement, diagnosis, benchmarks, backup and import. They connect to running nodes as
//! ordinary clients.
//!
//! Imports: `admin` and earlier rooms.

mod backup;
mod bench;
pub(crate) mod client;
mod cluster;
mod conflicts;
mod copy;
pub(crate) mod demo;
mod doctor;
mod dump_file;
mod follow;
mod history_scan;
mod import;
mod layout;
mod membership;
pub(crate) mod own;
mod progress;
mod report;
mod scrub;
mod slots;
mod status;
mod table;
mod tls;
mod token;
mod undo;

pub(crate) use backup::{BackupOptions, RestoreOptions, backup, restore};
pub(crate) use bench::{BenchOptions, bench};
pub(crate) use conflicts::{ConflictsOptions, conflicts};
pub(crate) use doctor::{DoctorOptions, doctor};
pub(crate) use import::{ImportOptions, import};
pub(crate) use layout::{LayoutOptions, layout};
pub(crate) use membership::{JoinOptions, LeaveOptions, ReplaceOptions, join, leave, replace};
pub(crate) use report::{ReportOptions, report};
pub(crate) use scrub::{ScrubOptions, scrub};
pub(crate) use status::{StatusOptions, status};
pub(crate) use token::{TokenOptions, token};
pub(crate) use undo::{UndoOptions, undo};
