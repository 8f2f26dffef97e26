//! Small clusters driven manually through the public interface: stand-ins, repair of damaged records and more.

mod alone;
mod clocks;
mod deadlines;
mod entropy;
mod hedged;
mod large_keys;
mod orders;
mod passed_on;
mod procedures;
mod ranges;
mod restarts;
mod sessions;
mod siblings;
mod stand_ins;
mod streams;
mod support;
mod sweeps;
mod unshown;
mod verification;
mod ways;
mod zones;
