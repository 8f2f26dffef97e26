//! The checks of compatibility, linked as one program.

mod released_bytes;
