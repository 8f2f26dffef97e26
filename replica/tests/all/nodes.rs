//! Small clusters driven by hand through the public interface: who stands in for whom, and what becomes of damage.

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
