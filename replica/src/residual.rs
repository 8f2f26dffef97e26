//! Removed dots that a clock does not cover yet.
//!
//! Residuals are rare, so a cell stores a pointer instead of an inline context. Reads then move a third of the bytes.

use std::ops::{Deref, DerefMut};
use std::sync::LazyLock;

use serde::{Deserialize, Serialize, Serializer};

use crate::vector_clock::Context;

static EMPTY: LazyLock<Context> = LazyLock::new(Context::new);

/// A pointer-sized [`Context`] that is usually empty. It holds removed dots that a clock does not cover yet.
///
/// ```
/// use replica::{Context, Residual};
///
/// let residual = Residual::from(Context::new());
/// assert!(residual.is_empty());
/// assert_eq!(std::mem::size_of::<Residual>(), std::mem::size_of::<usize>());
/// ```
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "Context")]
pub struct Residual(Option<Box<Context>>);

impl Residual {
    /// Adds all dots of a context.
    pub fn union(&mut self, other: &Context) {
        if !other.is_empty() {
            self.0.get_or_insert_default().union(other);
        }
    }

    /// Returns the dots that are not in `clock`.
    #[must_use]
    pub fn beyond(&self, clock: &Context) -> Self {
        self.0.as_deref().map_or_else(Self::default, |context| context.minus(clock).into())
    }

    /// Converts the residual to a plain context.
    #[must_use]
    pub fn into_context(self) -> Context {
        self.0.map_or_else(Context::new, |context| *context)
    }
}

impl From<Context> for Residual {
    fn from(context: Context) -> Self {
        Self((!context.is_empty()).then(|| Box::new(context)))
    }
}

impl Deref for Residual {
    type Target = Context;

    fn deref(&self) -> &Context {
        self.0.as_deref().unwrap_or(&EMPTY)
    }
}

impl DerefMut for Residual {
    fn deref_mut(&mut self) -> &mut Context {
        self.0.get_or_insert_default()
    }
}

impl PartialEq for Residual {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Residual {}

impl Serialize for Residual {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Context::serialize(self, serializer)
    }
}
