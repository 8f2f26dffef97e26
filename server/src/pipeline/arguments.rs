//! The arguments of a command, with accessors that parse them.

use std::sync::Arc;

use replica::{ByteString, Namespace};
use serde_bytes::Bytes;

use crate::access::User;
pub(crate) use crate::base::resp::parse_float;
use crate::base::resp::{Reply, Scanner, parse_integer};
use crate::pipeline::error::Refused;

#[derive(Clone, Copy)]
enum Source<'a> {
    /// Borrowed from the connection's read buffer.
    Buffer(&'a Scanner, &'a [u8]),
    /// Owned copies, such as those of a queued command.
    Owned(&'a [ByteString]),
    /// Borrowed from an encoded call, on the coordinator.
    Call(&'a [&'a Bytes]),
}

/// An argument in upper case, and its length.
pub(crate) struct ShortKeyword([u8; 16], usize);

impl ShortKeyword {
    #[inline]
    pub(crate) fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0[..self.1]).unwrap_or_default()
    }
}

/// The arguments of a command, its name first.
#[derive(Clone, Copy)]
pub struct Arguments<'a> {
    source: Source<'a>,
    offset: usize,
    restricted_user: Option<&'a Arc<User>>,
}

impl<'a> Arguments<'a> {
    /// Wraps the arguments that the scanner has just found in `bytes`.
    #[must_use]
    pub fn new(scanner: &'a Scanner, bytes: &'a [u8]) -> Self {
        Self { source: Source::Buffer(scanner, bytes), offset: 0, restricted_user: None }
    }

    /// Wraps a list of owned arguments.
    #[must_use]
    pub fn kept(list: &'a [ByteString]) -> Self {
        Self { source: Source::Owned(list), offset: 0, restricted_user: None }
    }

    /// Wraps the arguments of a decoded call.
    #[must_use]
    pub(crate) fn from_call(list: &'a [&'a Bytes]) -> Self {
        Self { source: Source::Call(list), offset: 0, restricted_user: None }
    }

    /// Sets the restricted user whose permissions apply to the command.
    #[must_use]
    pub(crate) fn on_behalf_of(self, restricted_user: Option<&'a Arc<User>>) -> Self {
        Self { restricted_user, ..self }
    }

    /// Returns the user whose permissions apply, or `None` if the command is unrestricted.
    pub(crate) fn restricted_user(&self) -> Option<&'a Arc<User>> {
        self.restricted_user
    }

    /// Returns the number of arguments, including the name.
    #[must_use]
    pub fn len(&self) -> usize {
        let all = match self.source {
            Source::Buffer(scanner, _) => scanner.arg_count(),
            Source::Owned(list) => list.len(),
            Source::Call(list) => list.len(),
        };
        all - self.offset
    }

    /// Returns whether there are no arguments, as for an empty line.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the argument at `index`, or an empty slice past the end.
    #[must_use]
    #[inline]
    pub fn get(&self, index: usize) -> &'a [u8] {
        let index = self.offset.saturating_add(index);
        match self.source {
            Source::Buffer(scanner, bytes) if index < scanner.arg_count() => scanner.arg(bytes, index),
            Source::Buffer(..) => &[],
            Source::Owned(list) => list.get(index).map_or(&[], |argument| &argument.0),
            Source::Call(list) => list.get(index).map_or(&[], |argument| argument),
        }
    }

    /// Iterates over the arguments from `index` on.
    pub fn skip(&self, index: usize) -> impl Iterator<Item = &'a [u8]> + '_ {
        (index..self.len()).map(|index| self.get(index))
    }

    /// Returns the arguments from `index` on, as a nested command.
    #[must_use]
    pub fn after(&self, index: usize) -> Self {
        Self { offset: self.offset + index, ..*self }
    }

    /// Copies the arguments into an owned list.
    #[must_use]
    pub(crate) fn to_kept(self) -> Vec<ByteString> {
        self.skip(0).map(ByteString::from).collect()
    }

    pub(crate) fn is(&self, index: usize, keyword: &str) -> bool {
        self.get(index).eq_ignore_ascii_case(keyword.as_bytes())
    }

    pub(crate) fn text(&self, index: usize) -> String {
        String::from_utf8_lossy(self.get(index)).into_owned()
    }

    /// Returns an argument in upper case, for matching keywords.
    pub(crate) fn keyword(&self, index: usize) -> String {
        let mut text = self.text(index);
        text.make_ascii_uppercase();
        text
    }

    /// As [`Arguments::keyword`], without an allocation. It is empty unless the argument is short text.
    #[inline]
    pub(crate) fn short_keyword(&self, index: usize) -> ShortKeyword {
        let (word, mut bytes) = (self.get(index), [0; 16]);
        let Some(start) = bytes.get_mut(..word.len()) else { return ShortKeyword(bytes, 0) };
        start.copy_from_slice(word);
        bytes.make_ascii_uppercase();
        ShortKeyword(bytes, word.len())
    }

    pub(crate) fn integer(&self, index: usize) -> Result<i64, Refused> {
        parse_integer(self.get(index)).ok_or_else(|| Reply::not_an_integer().into())
    }

    pub(crate) fn float(&self, index: usize) -> Result<f64, Refused> {
        parse_float(self.get(index)).ok_or_else(|| Reply::not_a_float().into())
    }

    /// Parses the number of a database.
    pub(crate) fn database(&self, index: usize) -> Result<Namespace, Reply> {
        let number = parse_integer(self.get(index)).ok_or_else(Reply::not_an_integer)?;
        let database = u8::try_from(number).ok().and_then(Namespace::new);
        database.ok_or_else(|| Reply::error("ERR DB index is out of range"))
    }

    /// Parses a non-negative integer. Anything else gives the error `otherwise`.
    pub(crate) fn non_negative(&self, index: usize, otherwise: &str) -> Result<u64, Refused> {
        let number = parse_integer(self.get(index)).and_then(|number| u64::try_from(number).ok());
        number.ok_or_else(|| Reply::error(otherwise).into())
    }
}
