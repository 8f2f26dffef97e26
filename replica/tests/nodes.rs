//! Small clusters driven by hand through the public interface: who stands in for whom, and what becomes of damage.

#[path = "nodes/alone.rs"]
mod alone;
#[path = "nodes/clocks.rs"]
mod clocks;
#[path = "nodes/deadlines.rs"]
mod deadlines;
#[path = "nodes/entropy.rs"]
mod entropy;
#[path = "nodes/hedged.rs"]
mod hedged;
#[path = "nodes/orders.rs"]
mod orders;
#[path = "nodes/passed_on.rs"]
mod passed_on;
#[path = "nodes/procedures.rs"]
mod procedures;
#[path = "nodes/ranges.rs"]
mod ranges;
#[path = "nodes/restarts.rs"]
mod restarts;
#[path = "nodes/sessions.rs"]
mod sessions;
#[path = "nodes/siblings.rs"]
mod siblings;
#[path = "nodes/stand_ins.rs"]
mod stand_ins;
#[path = "nodes/streams.rs"]
mod streams;
#[path = "nodes/support.rs"]
mod support;
#[path = "nodes/sweeps.rs"]
mod sweeps;
#[path = "nodes/unshown.rs"]
mod unshown;
#[path = "nodes/verification.rs"]
mod verification;
#[path = "nodes/ways.rs"]
mod ways;
