//! The report of a check that has passed. It names what was assumed and left out, so that it claims no more than it has shown.

use crate::settings::Settings;
use crate::spec::Spec;
use crate::subject::{Abilities, Delivery, Subject};

/// Something that a type may be able to do.
pub(crate) struct Capability {
    is_there: bool,
    description: &'static str,
    /// The method of `Check` that declares it.
    pub(crate) method: &'static str,
    /// The operations or the flag with which a program declares it, if it can.
    #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only `dotted-laws` tests programs"))]
    pub(crate) operations: Option<&'static str>,
}

/// The counts of a search that has found nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pass {
    /// The number of commands that the type has rejected.
    pub(crate) rejected: usize,
    /// Whether the type has read different values in two runs of one schedule.
    pub(crate) is_random: bool,
}

impl Pass {
    /// Returns the lines to print. `name_of` returns the user's name for a capability.
    pub(crate) fn describe<S: Spec>(
        self,
        subject: &impl Subject<S>,
        settings: Settings,
        name_of: fn(&Capability) -> Option<&'static str>,
    ) -> String {
        let (checked, lacking): (Vec<_>, Vec<_>) =
            capabilities(subject, settings).into_iter().partition(|capability| capability.is_there);
        let checked: Vec<&str> = checked.iter().map(|capability| capability.description).collect();
        let lacking: Vec<&str> = lacking.iter().filter_map(name_of).collect();

        let mut lines = vec![format!("passed: {}, {} schedules with {}", S::NAME, settings.runs, checked.join(", "))];
        lines.push(format!("Assumed: {}.", assumptions(subject.abilities(), settings).join("; ")));
        if !lacking.is_empty() {
            lines.push(format!("Not checked: {}.", lacking.join(", ")));
        }
        if self.rejected > 0 {
            lines.push(format!("The type rejected {} commands, which were not tested.", self.rejected));
        }
        if self.is_random {
            lines.push("The type is not deterministic, so runs were not repeated without reads.".to_owned());
        }
        lines.join("\n")
    }
}

fn assumptions(abilities: Abilities, settings: Settings) -> Vec<String> {
    let delivery = abilities.delivery;
    let optional = [
        (delivery == Some(Delivery::Causal), "each update arrives once, in causal order"),
        (delivery == Some(Delivery::ExactlyOnce), "each update arrives exactly once"),
        (!settings.has_wide_values, "the usual values"),
        (!settings.checks_gaps && abilities.may_have_gaps(), "a replica with gaps is idle"),
        (!settings.skips_reads, "a read after each step"),
    ];
    let mut assumed = vec![format!("at most {} replicas", settings.replicas)];
    for (is_assumed, text) in optional {
        if is_assumed {
            assumed.push(text.to_owned());
        }
    }
    assumed
}

fn capabilities<S: Spec>(subject: &impl Subject<S>, settings: Settings) -> [Capability; 10] {
    let abilities = subject.abilities();
    let updates = match abilities.delivery {
        Some(Delivery::Causal) => "updates in causal order",
        Some(Delivery::ExactlyOnce) => "updates in any order",
        Some(Delivery::AnyOrder) | None => "updates in any order and repeated",
    };
    let table = [
        (abilities.delivery.is_some(), updates, "updates", Some("apply")),
        (subject.joins(), "joined updates", "joined_updates", Some("join_updates")),
        (abilities.merges, "states", "states", Some("state and merge")),
        (abilities.saves, "saving", "saving", Some("save and load")),
        (abilities.compacts, "compaction", "compaction", Some("compact")),
        (abilities.collects, "garbage collection", "garbage_collection", Some("gc_report and collect_garbage")),
        (abilities.crashes, "crashes", "crashes", None),
        (abilities.undoes, "undo", "undo", Some("undo")),
        (subject.has_clock(), "skewed clocks", "skewed_clocks", Some("set_wall_clock")),
        (settings.bound.is_some(), "a bound on size", "bounded", Some("--max-size")),
    ];
    table.map(|(is_there, description, method, operations)| Capability { is_there, description, method, operations })
}
