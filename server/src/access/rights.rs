//! A user's permissions, and the check of a command against them.

use crate::access::required::{Denied, Required};
use crate::access::selector::Selector;
use crate::access::user::Definition;

/// A user's permissions: a command is allowed if any one selector allows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rights(pub(crate) Vec<Selector>);

impl Rights {
    /// Unrestricted rights.
    pub(crate) fn all() -> Self {
        Self(vec![Selector::all()])
    }

    /// Returns whether the rights are unrestricted.
    pub(crate) fn is_all(&self) -> bool {
        self.0.iter().any(Selector::is_all)
    }

    /// Returns rights that allow nothing that either of these denies.
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        if self.is_all() || other.is_all() {
            return if self.is_all() { other.clone() } else { self.clone() };
        }
        let (Some((root, extras)), Some((other_root, other_extras))) = (self.0.split_first(), other.0.split_first())
        else {
            return Self(vec![Selector::default()]);
        };
        let mut selectors = vec![root.intersection(other_root)];
        selectors.extend(extras.iter().filter(|selector| other_extras.contains(selector)).cloned());
        Self(selectors)
    }

    /// Checks a command. If it is denied, returns the denial of the selector that came closest.
    pub(crate) fn check(&self, required: &Required<'_>) -> Result<(), Denied> {
        let mut nearest: Option<(usize, Denied)> = None;
        for selector in &self.0 {
            let Err((index, denied)) = selector.check(required) else { return Ok(()) };
            if nearest.as_ref().is_none_or(|(at, known)| (known.rank(), *at) < (denied.rank(), index)) {
                nearest = Some((index, denied));
            }
        }
        Err(nearest.map_or(Denied::Command(required.command.unwrap_or(0)), |(_, denied)| denied))
    }

    /// Formats the rights as rules, for another node, which has different users.
    pub(crate) fn describe(&self) -> Vec<u8> {
        let parts = self.0.iter().enumerate().map(|(index, selector)| match index {
            0 => selector.describe(),
            _ => [b"(", &selector.describe()[..], b")"].concat(),
        });
        parts.collect::<Vec<_>>().join(&b' ')
    }

    /// Parses such rules. Returns `None` if this node does not understand them.
    pub(crate) fn parse(rules: &[u8]) -> Option<Self> {
        Some(Definition::parse(rules).ok()?.rights)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Access, Catalog};

    fn rights(rules: &str) -> Rights {
        Rights::parse(rules.as_bytes()).unwrap()
    }

    fn required<'a>(name: &str, keys: &[(&'a str, Access)]) -> Required<'a> {
        let keys = keys.iter().map(|(key, access)| (key.as_bytes(), *access)).collect();
        Required { command: Catalog::get().find(name), keys, ..Required::default() }
    }

    #[test]
    fn rights_round_trip_through_their_rule_text() {
        for text in [
            "~* &* +@all",
            "resetchannels -@all",
            "~a* %R~b %W~c resetchannels &x &y* -@all +@read (~k resetchannels -@all +del)",
        ] {
            assert_eq!(String::from_utf8(rights(text).describe()).unwrap(), text);
        }
        assert!(Rights::parse(b"+nothing").is_none());
        assert!(rights("~* &* +@all").is_all() && !rights("~* +@all").is_all());
    }

    #[test]
    fn read_and_write_key_patterns_grant_only_that_access() {
        let rights = rights("%R~in:* %W~out:* +@all");
        for (key, access, is_allowed) in [
            ("in:1", Access::READ, true),
            ("in:1", Access::WRITE, false),
            ("out:1", Access::WRITE, true),
            ("out:1", Access::BOTH, false),
            ("in:1", Access::NONE, true),
            ("elsewhere", Access::NONE, false),
        ] {
            assert_eq!(rights.check(&required("get", &[(key, access)])).is_ok(), is_allowed, "{key} {access:?}");
        }
    }

    #[test]
    fn one_selector_must_allow_the_whole_command_and_the_closest_denial_is_reported() {
        let rights = rights("~a +get (~b +set)");
        assert!(rights.check(&required("set", &[("b", Access::WRITE)])).is_ok());
        assert_eq!(rights.check(&required("set", &[("a", Access::WRITE)])), Err(Denied::Key(b"a".to_vec())));
        assert_eq!(rights.check(&required("get", &[("b", Access::READ)])), Err(Denied::Key(b"b".to_vec())));
        let del = Catalog::get().find("del").unwrap();
        assert_eq!(rights.check(&required("del", &[("b", Access::WRITE)])), Err(Denied::Command(del)));
    }
}
