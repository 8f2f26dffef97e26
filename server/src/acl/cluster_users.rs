//! The users of the whole cluster, as one value of the cluster metadata.
//!
//! That value is itself a causal map from names to entries, so that concurrent changes of different users are all kept. Concurrent
//! entries of one user merge so that nobody gains a right: a removal wins, and two definitions give what both allow.

use std::collections::BTreeMap;

use replica::{Actor, ByteString, Decisions, MAX_DECISION_BYTES, MAX_DECISION_NAME_BYTES, MAX_DECISIONS, Undecided};
use serde::{Deserialize, Serialize};

use crate::acl::user::Definition;

/// The name in the cluster metadata. If that overflows in a merge, it keeps the names that sort first.
pub(crate) const NAME: &[u8] = b"acl";

/// The cluster's entry for a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    /// `created_at` tells this user from an earlier one of its name.
    Defined {
        created_at: u64,
        definition: Definition,
    },
    /// Each node's own definition applies again. It is an entry, so that it wins over a concurrent definition.
    Unset,
    Removed,
}

/// The stored form of an [`Entry`].
#[derive(Serialize, Deserialize)]
enum StoredEntry {
    Defined { created_at: u64, rules: ByteString },
    Unset,
    Removed,
}

impl Entry {
    fn encode(&self) -> Vec<u8> {
        let stored = match self {
            Entry::Defined { created_at, definition } => {
                StoredEntry::Defined { created_at: *created_at, rules: ByteString(definition.describe()) }
            }
            Entry::Unset => StoredEntry::Unset,
            Entry::Removed => StoredEntry::Removed,
        };
        postcard::to_allocvec(&stored).expect("a vector has room")
    }

    /// An entry that this release cannot read gives no rights.
    fn decode(bytes: &[u8]) -> Self {
        match postcard::from_bytes(bytes) {
            Ok(StoredEntry::Defined { created_at, rules }) => {
                Entry::Defined { created_at, definition: Definition::parse(&rules.0).unwrap_or_default() }
            }
            Ok(StoredEntry::Unset) => Entry::Unset,
            Ok(StoredEntry::Removed) | Err(_) => Entry::Removed,
        }
    }

    fn merge(self, other: Self) -> Self {
        match (self, other) {
            (Entry::Removed, _) | (_, Entry::Removed) => Entry::Removed,
            (Entry::Unset, _) | (_, Entry::Unset) => Entry::Unset,
            (Entry::Defined { created_at, definition }, Entry::Defined { created_at: other_at, definition: other }) => {
                Entry::Defined { created_at: created_at.max(other_at), definition: definition.intersection(&other) }
            }
        }
    }
}

/// See the [module](self).
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterUsers(Decisions);

impl ClusterUsers {
    pub(crate) fn of(metadata: &Decisions) -> Self {
        let mut users = Decisions::default();
        for sibling in metadata.of(NAME).filter_map(|value| postcard::from_bytes(value).ok()) {
            users.merge(&sibling);
        }
        Self(users)
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, String> {
        let bytes = postcard::to_allocvec(&self.0).expect("a vector has room");
        if bytes.len() > MAX_DECISION_BYTES {
            return Err(too_large());
        }
        Ok(bytes)
    }

    pub(crate) fn get(&self, name: &str) -> Option<Entry> {
        self.0.of(name.as_bytes()).map(Entry::decode).reduce(Entry::merge)
    }

    /// Returns a number for each name, which changes with each write to it.
    pub(super) fn revisions(&self) -> BTreeMap<String, u64> {
        self.0.iter().map(|(name, _)| (String::from_utf8_lossy(name).into_owned(), self.0.revision(name))).collect()
    }

    pub(crate) fn set(&mut self, actor: Actor, name: &str, entry: &Entry) -> Result<(), String> {
        self.0.decide(actor, name.as_bytes(), Some(&entry.encode())).map_err(|why| match why {
            Undecided::Name(_) => format!("the name of a cluster's user has at most {MAX_DECISION_NAME_BYTES} bytes"),
            Undecided::TooMany => format!("the cluster has used all its {MAX_DECISIONS} names of users: use one again"),
            Undecided::Value(_) | Undecided::TooMuch => too_large(),
        })
    }
}

fn too_large() -> String {
    format!("the users of a cluster are limited to {MAX_DECISION_BYTES} bytes in total")
}

#[cfg(test)]
mod tests {
    use quickcheck::{Arbitrary, Gen, QuickCheck};
    use replica::{Incarnation, NodeId};
    use uuid::Uuid;

    use super::*;
    use crate::acl::{Access, Catalog, Required};

    const RULES: &str = "on on on off nopass >one >one >two resetpass +@all +@all -@all +@read -@dangerous +@write +get -get \
        +config -config|set +config|get ~* ~a* %R~a* %W~a* %R~* ~b resetkeys &* &a* resetchannels (~b_+set) (~a*_+@read)";

    #[derive(Clone, Debug)]
    struct AnyDefinition(Definition);

    impl Arbitrary for AnyDefinition {
        fn arbitrary(random: &mut Gen) -> Self {
            let rules: Vec<&str> = RULES.split_whitespace().collect();
            let mut definition = Definition::default();
            for _ in 0..usize::arbitrary(random) % 16 {
                let rule = random.choose(&rules).unwrap().replace('_', " ");
                // A pattern after `~*` is refused.
                let _ = definition.apply_all(&[rule.as_bytes()]);
            }
            Self(definition)
        }
    }

    fn actor(node: u128) -> Actor {
        Actor { node: NodeId(Uuid::from_u128(node)), incarnation: Incarnation(1) }
    }

    /// Returns the metadata after one node has set an entry.
    fn with_entry(metadata: &Decisions, node: u128, name: &str, entry: &Entry) -> Decisions {
        let mut users = ClusterUsers::of(metadata);
        users.set(actor(node), name, entry).unwrap();
        let mut metadata = metadata.clone();
        metadata.decide(actor(node), NAME, Some(&users.encode().unwrap())).unwrap();
        metadata
    }

    fn defined(definition: Definition) -> Entry {
        Entry::Defined { created_at: 1, definition }
    }

    /// Returns the answer to each of many logins and commands.
    fn grants(definition: &Definition) -> Vec<bool> {
        let mut grants = ["one", "two", "other"].map(|it| definition.accepts_password(it.as_bytes())).to_vec();
        for command in ["get", "set", "del", "flushall", "config|get", "config|set", "dot.get"] {
            let required = || Required { command: Catalog::get().find(command), ..Required::default() };
            grants.push(definition.rights.check(&required()).is_ok());
            for name in [&b"a1"[..], b"b", b"c"] {
                grants.push(definition.rights.check(&Required { channels: vec![name], ..required() }).is_ok());
                for access in [Access::NONE, Access::READ, Access::WRITE, Access::BOTH] {
                    grants
                        .push(definition.rights.check(&Required { keys: vec![(name, access)], ..required() }).is_ok());
                }
            }
        }
        grants
    }

    #[test]
    fn merge_of_concurrent_definitions_grants_only_what_both_do() {
        fn property(AnyDefinition(one): AnyDefinition, AnyDefinition(other): AnyDefinition) -> bool {
            let mut metadata = with_entry(&Decisions::default(), 1, "u", &defined(one.clone()));
            metadata.merge(&with_entry(&Decisions::default(), 2, "u", &defined(other.clone())));
            let Some(Entry::Defined { definition: merged, .. }) = ClusterUsers::of(&metadata).get("u") else {
                return false;
            };
            let both = grants(&one).into_iter().zip(grants(&other)).map(|(one, other)| one && other);
            let is_safe = grants(&merged).into_iter().zip(both).all(|(merged, both)| both || !merged);
            // The next change stores the merged definition as rules.
            let survives_storage = grants(&Definition::parse(&merged.describe()).unwrap()) == grants(&merged);
            is_safe && survives_storage && grants(&one.intersection(&one)) == grants(&one)
        }
        QuickCheck::new().tests(300).quickcheck(property as fn(_, _) -> bool);
    }

    #[test]
    fn removal_wins_over_a_concurrent_change_and_other_users_keep_theirs() {
        let start = with_entry(&Decisions::default(), 1, "gone", &defined(Definition::default()));
        let mut one = with_entry(&start, 1, "gone", &Entry::Removed);
        let other = with_entry(&start, 2, "gone", &defined(Definition::unrestricted()));
        let other = with_entry(&other, 2, "new", &defined(Definition::unrestricted()));
        one.merge(&other);
        let users = ClusterUsers::of(&one);
        assert_eq!(users.get("gone"), Some(Entry::Removed));
        assert_eq!(users.get("new"), Some(defined(Definition::unrestricted())));

        let again = with_entry(&one, 2, "gone", &defined(Definition::unrestricted()));
        assert_eq!(ClusterUsers::of(&again).get("gone"), Some(defined(Definition::unrestricted())));
    }
}
