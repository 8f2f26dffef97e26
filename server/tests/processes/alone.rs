//! Tests under load, which need the machine for themselves: `cargo xtask long` runs them one at a time.

mod load;
mod overload;
