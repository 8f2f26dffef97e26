//! The integration tests of `replica`, linked as one program.

mod disk;
mod failure_detection;
mod nodes;
mod regressions;
