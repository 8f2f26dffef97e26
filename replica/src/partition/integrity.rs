//! Finds and repairs damage, which clocks cannot show. Start at [`verify`].

mod damaged;
mod scrub_slices;
pub(super) mod verify;
