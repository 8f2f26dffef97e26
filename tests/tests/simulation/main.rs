//! The simulator's runs. They are a program of their own, which the long tier optimizes.

mod decisions;
mod faults;
mod feed;
mod sick_node;
mod terms;
