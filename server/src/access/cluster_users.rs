//! The users of the whole cluster, as one value of the cluster metadata.
//!
//! That value is itself a causal map from names to entries, so that concurrent changes of different users are all kept. Concurrent
//! entries of one user merge so that nobody gains a right: a removal wins, and two definitions give what both allow.
//!
//! Only the latest removals are remembered. In place of the others, the value has a *horizon*: the time of the last that it has forgotten.
//! A user from before the horizon that only a concurrent value has is one of those.

use std::collections::BTreeMap;

use replica::{Actor, ByteString, Decisions, MAX_DECISION_BYTES, MAX_DECISION_NAME_BYTES, MAX_DECISIONS, Undecided};
use serde::{Deserialize, Serialize};

use crate::access::user::Definition;

/// The name in the cluster metadata. If that overflows in a merge, it keeps the names that sort first.
pub(crate) const NAME: &[u8] = b"acl";

/// The state of a user in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Defined(Definition),
    /// Each node's own definition applies again. It is an entry, so that it wins over a concurrent definition.
    Unset,
    Removed,
}

/// The history of an entry. Times are microseconds of the cluster's clock, and 0 in the entries of release 0.6.0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    /// It tells this user from an earlier one of its name.
    pub(crate) created_at: u64,
    pub(crate) changed_at: u64,
    /// The `changed_at` of the entry that this one has replaced. `None` after a merge.
    pub(crate) follows: Option<u64>,
    /// Whether `DOT.ACL` has written it, so that `ACL LOAD` does not undo it.
    pub(crate) is_lasting: bool,
    /// Whether `ACL SAVE` has put this state into a node's file, so that `ACL LOAD` at another does not undo it.
    pub(crate) is_saved: bool,
}

/// The source of a change to a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Editor {
    /// `ACL LOAD` undoes its changes.
    Acl,
    DotAcl,
    /// A node's ACL file or `--requirepass`, or `ACL SAVE`.
    File,
}

/// The cluster's entry for a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) state: State,
    pub(crate) stamp: Stamp,
}

/// The stored form of a [`State`]. The [`Stamp`] follows it.
#[derive(Serialize, Deserialize)]
enum StoredState {
    Defined { created_at: u64, rules: ByteString },
    Unset,
    Removed,
}

impl Entry {
    /// Returns the entry that replaces `before`.
    pub(crate) fn after(before: Option<&Entry>, state: State, now: u64, editor: Editor) -> Self {
        let follows = before.map_or(0, |entry| entry.stamp.changed_at);
        let changed_at = now.max(follows + 1);
        let mut stamp = Stamp {
            created_at: changed_at,
            changed_at,
            follows: Some(follows),
            is_lasting: editor == Editor::DotAcl,
            is_saved: editor == Editor::File,
        };
        if let Some(Entry { state: State::Defined(_), stamp: earlier }) = before {
            stamp.created_at = earlier.created_at;
            stamp.is_lasting |= earlier.is_lasting;
        }
        Self { state, stamp }
    }

    pub(crate) fn definition(&self) -> Option<&Definition> {
        if let State::Defined(definition) = &self.state { Some(definition) } else { None }
    }

    fn encode(&self) -> Vec<u8> {
        let stored = match &self.state {
            State::Defined(definition) => {
                StoredState::Defined { created_at: self.stamp.created_at, rules: ByteString(definition.describe()) }
            }
            State::Unset => StoredState::Unset,
            State::Removed => StoredState::Removed,
        };
        postcard::to_vec(&(stored, self.stamp)).expect("a vector has room")
    }

    /// An entry that this release cannot read gives no rights.
    fn decode(bytes: &[u8]) -> Self {
        let (stored, stamp) = decode_stored(bytes);
        let state = match stored {
            StoredState::Defined { rules, .. } => State::Defined(Definition::parse(&rules.0).unwrap_or_default()),
            StoredState::Unset => State::Unset,
            StoredState::Removed => State::Removed,
        };
        Self { state, stamp }
    }

    fn merge(self, other: Self) -> Self {
        let state = match (self.state, other.state) {
            (State::Removed, _) | (_, State::Removed) => State::Removed,
            (State::Unset, _) | (_, State::Unset) => State::Unset,
            (State::Defined(one), State::Defined(other)) => State::Defined(one.intersection(&other)),
        };
        let stamp = Stamp {
            created_at: self.stamp.created_at.max(other.stamp.created_at),
            changed_at: self.stamp.changed_at.max(other.stamp.changed_at),
            follows: None,
            is_lasting: self.stamp.is_lasting || other.stamp.is_lasting,
            is_saved: self.stamp.is_saved || other.stamp.is_saved,
        };
        Self { state, stamp }
    }
}

/// Decodes an entry without parsing its rules, which is slow.
fn decode_stored(bytes: &[u8]) -> (StoredState, Stamp) {
    let (stored, rest) = postcard::take_from_bytes(bytes).unwrap_or((StoredState::Removed, &[]));
    let created_at = if let StoredState::Defined { created_at, .. } = stored { created_at } else { 0 };
    let unstamped = Stamp { created_at, changed_at: 0, follows: None, is_lasting: true, is_saved: false };
    (stored, postcard::from_bytes(rest).unwrap_or(unstamped))
}

/// See the [module](self).
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct ClusterUsers {
    entries: Decisions,
    horizon: u64,
}

impl ClusterUsers {
    pub(crate) fn of(metadata: &Decisions) -> Self {
        let siblings: Vec<Self> = metadata.of(NAME).filter_map(Self::decode).collect();
        if let [only] = &siblings[..] {
            return only.clone();
        }
        let mut users = Self::default();
        for sibling in &siblings {
            let mut entries = sibling.entries.clone();
            for (name, _) in sibling.entries.iter() {
                if siblings.iter().any(|other| other.has_forgotten(name, sibling)) {
                    entries.forget(name);
                }
            }
            users.entries.merge_beyond_limits(&entries);
            users.horizon = users.horizon.max(sibling.horizon);
        }
        users
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (entries, rest) = postcard::take_from_bytes(bytes).ok()?;
        // Release 0.6.0 forgets nothing.
        Some(Self { entries, horizon: postcard::from_bytes(rest).unwrap_or(0) })
    }

    /// Returns whether the user that a concurrent value has under a name is one whose removal this value has forgotten.
    fn has_forgotten(&self, name: &[u8], concurrent: &Self) -> bool {
        let own: Vec<u64> = self.entries.of(name).map(|bytes| decode_stored(bytes).1.created_at).collect();
        concurrent.entries.of(name).map(decode_stored).all(|(stored, stamp)| {
            // A removal does no harm, unless the name is in use again.
            let is_harmless = !matches!(stored, StoredState::Defined { .. }) && own.is_empty();
            stamp.created_at < self.horizon && !own.contains(&stamp.created_at) && !is_harmless
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a vector has room")
    }

    pub(crate) fn get(&self, name: &str) -> Option<Entry> {
        self.entries.of(name.as_bytes()).map(Entry::decode).reduce(Entry::merge)
    }

    /// Returns a number for each name, which changes with each write to it.
    pub(crate) fn revisions(&self) -> BTreeMap<String, u64> {
        let mut revisions = BTreeMap::new();
        for (name, values) in self.entries.iter() {
            // The dots of a name that was forgotten start over, so they do not tell.
            let revision = values.fold(0, |seed, value| xxhash_rust::xxh3::xxh3_64_with_seed(value, seed));
            revisions.insert(String::from_utf8_lossy(name).into_owned(), revision);
        }
        revisions
    }

    /// Sets an entry, and forgets removals if it needs their room. Those of the users that a node's file has are kept.
    pub(crate) fn set(
        &mut self,
        actor: Actor,
        name: &str,
        entry: &Entry,
        is_in_a_file: &dyn Fn(&[u8]) -> bool,
    ) -> Result<(), String> {
        let must_stay = |other: &[u8]| other == name.as_bytes() || is_in_a_file(other);
        while let Err(why) = self.entries.decide(actor, name.as_bytes(), Some(&entry.encode())) {
            match why {
                Undecided::TooMany if self.forget_oldest_removal(&must_stay) => {}
                Undecided::TooMany => {
                    return Err(format!("a cluster has at most {MAX_DECISIONS} users beside its ACL files"));
                }
                Undecided::Name(_) => return Err(format!("a user's name has at most {MAX_DECISION_NAME_BYTES} bytes")),
                Undecided::Value(_) | Undecided::TooMuch => return Err(too_large()),
            }
        }
        while self.encode().len() > MAX_DECISION_BYTES {
            if !self.forget_oldest_removal(&must_stay) {
                return Err(too_large());
            }
        }
        Ok(())
    }

    /// Returns whether there was one to forget.
    fn forget_oldest_removal(&mut self, must_stay: &dyn Fn(&[u8]) -> bool) -> bool {
        let mut removals = Vec::new();
        for (name, values) in self.entries.iter().filter(|(name, _)| !must_stay(name)) {
            let ends = values.map(decode_stored).filter(|(stored, _)| !matches!(stored, StoredState::Defined { .. }));
            removals.extend(ends.map(|(_, stamp)| (stamp.changed_at.max(stamp.created_at), name)));
        }
        let Some((removed_at, name)) = removals.into_iter().min() else { return false };
        let name = name.to_vec();
        self.entries.forget(&name);
        self.horizon = self.horizon.max(removed_at + 1);
        true
    }
}

fn too_large() -> String {
    format!("the users of a cluster are limited to {MAX_DECISION_BYTES} bytes in total")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use quickcheck::{Arbitrary, Gen, QuickCheck};
    use replica::{Incarnation, NodeId};
    use uuid::Uuid;

    use super::*;
    use crate::access::{Access, Catalog, Required};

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
    fn with_entry(metadata: &Decisions, node: u128, name: &str, state: &State) -> Decisions {
        let mut users = ClusterUsers::of(metadata);
        set(&mut users, node, name, state);
        stored(metadata, node, &users)
    }

    fn set(users: &mut ClusterUsers, node: u128, name: &str, state: &State) {
        static CLOCK: AtomicU64 = AtomicU64::new(1);
        let entry = Entry::after(
            users.get(name).as_ref(),
            state.clone(),
            CLOCK.fetch_add(1, Ordering::Relaxed),
            Editor::DotAcl,
        );
        users.set(actor(node), name, &entry, &|name| name == b"in-a-file").unwrap();
    }

    fn stored(metadata: &Decisions, node: u128, users: &ClusterUsers) -> Decisions {
        let mut metadata = metadata.clone();
        metadata.decide(actor(node), NAME, Some(&users.encode())).unwrap();
        metadata
    }

    fn defined(definition: Definition) -> State {
        State::Defined(definition)
    }

    fn state(metadata: &Decisions, name: &str) -> Option<State> {
        ClusterUsers::of(metadata).get(name).map(|entry| entry.state)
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
            let Some(State::Defined(merged)) = state(&metadata, "u") else {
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
        let mut one = with_entry(&start, 1, "gone", &State::Removed);
        let other = with_entry(&start, 2, "gone", &defined(Definition::unrestricted()));
        let other = with_entry(&other, 2, "new", &defined(Definition::unrestricted()));
        one.merge(&other);
        assert_eq!(state(&one, "gone"), Some(State::Removed));
        assert_eq!(state(&one, "new"), Some(defined(Definition::unrestricted())));

        let again = with_entry(&one, 2, "gone", &defined(Definition::unrestricted()));
        assert_eq!(state(&again, "gone"), Some(defined(Definition::unrestricted())));
    }

    #[test]
    fn user_whose_removal_is_forgotten_does_not_return_from_a_node_that_was_cut_off() {
        let old = defined(Definition::unrestricted());
        let new = defined(Definition::default());
        let mut users = ClusterUsers::default();
        for name in ["stays", "gone", "again", "in-a-file"] {
            set(&mut users, 1, name, &old);
        }
        let start = stored(&Decisions::default(), 1, &users);
        for name in ["gone", "again", "in-a-file"] {
            set(&mut users, 1, name, &State::Removed);
        }
        for lease in 0..MAX_DECISIONS {
            set(&mut users, 1, &lease.to_string(), &State::Removed);
        }
        assert_eq!(users.get("again"), None);
        set(&mut users, 1, "again", &new);

        let mut merged = stored(&start, 1, &users);
        merged.merge(&with_entry(&start, 2, "late", &new));
        assert_eq!(state(&merged, "gone"), None);
        assert_eq!(state(&merged, "in-a-file"), Some(State::Removed));
        assert_eq!(state(&merged, "stays"), Some(old));
        assert_eq!(state(&merged, "again"), Some(new.clone()));
        assert_eq!(state(&merged, "late"), Some(new));
        assert_eq!(state(&with_entry(&merged, 1, "next", &State::Removed), "next"), Some(State::Removed));
    }
}
