//! The hidden key in which a partition keeps a change feed.
//!
//! It has one *entry* for each key with the feed's prefix: an empty [note](crate::CellKind::Note) with the key's stored name.
//! Every write to the key replaces its entry in the same batch, so the entry's dots are new to any reader that has not seen
//! the write. The note with the hidden key's own name is the *floor*: the last dots of the entries that have been removed.
//!
//! A trim removes the entries of deleted keys and raises the floor in the same batch, as does the event that clears a
//! partition. A cursor that lacks a dot of the floor gets `RESET`.

/// The start of a hidden key. No [namespace](crate::Namespace::stored) stores a key under such a name.
pub(crate) const MARKER: &[u8] = b"\xff\x00dotns\xfe\xff";

/// The hidden key with a partition's [retractions](crate::Retraction). It is no feed, and its size counts towards no limit: a removal must make room.
pub(crate) const RETRACTIONS: &[u8] = b"\xff\x00dotns\xfe\xff\xff\0removed";

/// The hidden key with a partition's cancelled attempts of writes. It is no feed either.
pub(crate) const CANCELLATIONS: &[u8] = b"\xff\x00dotns\xfe\xff\xff\0cancelled";

/// The hidden key with the results of named writes. It is no feed either.
pub(crate) const RESULTS: &[u8] = b"\xff\x00dotns\xfe\xff\xff\0results";

/// The hidden key with a partition's [history](crate::history). It is no feed either.
pub(crate) const HISTORY: &[u8] = b"\xff\x00dotns\xfe\xff\xff\0history";

#[inline]
pub(crate) fn is_feed(key: &[u8]) -> bool {
    is_hidden(key) && ![RETRACTIONS, CANCELLATIONS, RESULTS, HISTORY].contains(&key)
}

pub(crate) fn key_of(prefix: &[u8]) -> Vec<u8> {
    [MARKER, prefix].concat()
}

/// Returns the feed's prefix, if this is the hidden key of a feed.
#[inline]
pub(crate) fn prefix_in(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(MARKER)
}

#[inline]
pub(crate) fn is_hidden(key: &[u8]) -> bool {
    key.starts_with(MARKER)
}

#[cfg(test)]
mod tests {
    use crate::model::namespace::Namespace;

    #[test]
    fn no_client_key_is_stored_under_the_name_of_a_feed() {
        let name = super::key_of(b"notes:");
        assert!(Namespace::all().all(|namespace| !super::is_hidden(&namespace.stored(&name))));
    }
}
