//! The merge rules of `docs/concepts/merge-rules.md`, each taken out. The check against their specification must notice.

use super::Mutant;

pub(super) const GUARANTEES: &[&str] = &["test", "-p", "server", "--test", "guarantees"];

pub(super) const RULES: &[Mutant] = &[
    Mutant {
        name: "a TTL of one sibling ends all",
        file: "crdt/src/cell/rules/ttl.rs",
        guard: "None => self.unlabelled.filter(|limit| entry.at < limit.cutoff())?.finite_ms(),",
        replacement: "None => self.values.first().map(|it| it.1),",
        args: GUARANTEES,
    },
    Mutant {
        name: "a TTL ends later writes too",
        file: "crdt/src/cell/rules/ttl.rs",
        guard: "_ => entry.at < cutoff,",
        replacement: "_ => cutoff > Hlc(0),",
        args: GUARANTEES,
    },
    Mutant {
        name: "the shortest TTL of a key holds",
        file: "crdt/src/cell/rules/ttl.rs",
        guard: "Label::KeyTtl => ttls.key = ttls.key.max(limit),",
        replacement: "Label::KeyTtl => ttls.key = ttls.key.min(limit).or(limit),",
        args: GUARANTEES,
    },
    Mutant {
        name: "a survivor of a removal loses its TTL",
        file: "crdt/src/cell/rules/ttl.rs",
        guard: "set.is_none_or(|set| set.ms == kept.ms)",
        replacement: "set.is_some_and(|set| set.ms == kept.ms)",
        args: GUARANTEES,
    },
    Mutant {
        name: "an expiry is not remembered",
        file: "replica/src/partition/expiry/key_ttl.rs",
        guard: "if sweep != Some(Sweep::AllOwnersSeen) && !self.is_alone() && pending.env.term.is_none() {",
        replacement: "if false {",
        args: GUARANTEES,
    },
    Mutant {
        name: "a minority removes expired keys",
        file: "replica/src/core/upkeep/active_expiry.rs",
        guard: "let is_catching_up = copy",
        replacement: "if view.alive.len() == 1 && replicas.serving.len() > 1 {\n            return Some((now_ms.saturating_sub(self.local.settings.expiry_grace_ms), Sweep::AfterGrace));\n        }\n        let is_catching_up = copy",
        args: GUARANTEES,
    },
    Mutant {
        name: "half of the owners removes expired keys",
        file: "replica/src/core/upkeep/active_expiry.rs",
        guard: "(grace_ms > 0 && has_majority)",
        replacement: "(grace_ms > 0)",
        args: super::NODES,
    },
    Mutant {
        name: "expired keys are counted",
        file: "replica/src/partition/expiry/key_index.rs",
        guard: "u64::from(cache.key_hashes.insert(hash_of(&key)));",
        replacement: "0;",
        args: GUARANTEES,
    },
    Mutant {
        name: "increments add only to canonical numbers",
        file: "crdt/src/cell/rules/reading.rs",
        guard: "number::parse(&base.value).is_none()",
        replacement: "crate::Decimal::canonical(&base.value).is_none()",
        args: GUARANTEES,
    },
    Mutant {
        name: "the later ZADD GT shows",
        file: "crdt/src/cell/rules/reading.rs",
        guard: "is_below_greatest || is_above_least,",
        replacement: "false,",
        args: GUARANTEES,
    },
    Mutant {
        name: "APPEND replaces every sibling",
        file: "replica/src/partition/write/execute.rs",
        guard: "joins || is_replaced(it)",
        replacement: "joins || is_replaced(it) || true",
        args: GUARANTEES,
    },
    Mutant {
        name: "a group skips late entries",
        file: "server/src/types/stream/progress.rs",
        guard: "id <= self.last && is_seen &&",
        replacement: "id <= self.last && (is_seen || true) &&",
        args: GUARANTEES,
    },
    Mutant {
        name: "increments add to a blind value",
        file: "replica/src/core/coordinate/write.rs",
        guard: "is_blind: !self.local.is_readable_owner(task.partition)",
        replacement: "is_blind: false",
        args: GUARANTEES,
    },
    Mutant {
        name: "a blind push lands in the middle",
        file: "crdt/src/cell/rules/rank.rs",
        guard: "at.0.min(MIDDLE / 2)",
        replacement: "at.0.min(0)",
        args: GUARANTEES,
    },
    Mutant {
        name: "a stand-in answers with its part",
        file: "replica/src/core/coordinate/read/merged.rs",
        guard: "_ => !is_whole(&CellId::value()),",
        replacement: "_ => false,",
        args: GUARANTEES,
    },
];
