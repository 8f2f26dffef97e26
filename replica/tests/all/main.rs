//! The integration tests of `replica`, linked as one program.

mod detection;
mod nodes;
mod stories;
