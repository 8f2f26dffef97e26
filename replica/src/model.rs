//! The data model that applications get.

pub(crate) mod place;
pub(crate) mod position;
