//! The integration tests of `replica`, linked as one program.

mod failure_detection;
mod nodes;
mod regressions;
