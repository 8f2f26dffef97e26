//! Replays an edit of a counter without the withdrawn edits before it.

use causal::{ActorId, Dot};

use crate::kernel::replay::{Dependent, Replay, Sides};
use crate::types::counter::{Contribution, Counter};
use crate::{Mark, Seen, Tally};

impl Counter {
    /// Gives a label of a delta other marks.
    pub(crate) fn relabel(&mut self, dot: Dot<ActorId>, marks: Vec<Seen<ActorId>>) {
        self.replace(dot, Contribution::Reset(marks));
    }

    fn replace(&mut self, dot: Dot<ActorId>, entry: Contribution<ActorId>) {
        self.live.retain(|other, _| *other != dot);
        self.live.insert(dot, entry);
    }

    /// A tally has the total of its whole run, so the increments after a withdrawn one begin a new run.
    pub(crate) fn replayed(sides: Sides<'_, Self>, replay: &mut Replay<'_>) -> Result<Self, Dependent> {
        let sides = sides.map(|it| &it.live);
        let [edit, withdrawn, _] = sides;
        if replay.writes(sides) && replay.differs(sides) {
            replay.check_no_undo()?;
        }
        let resets = |entry: &Contribution<_>| entry.seen().iter().any(|seen| seen.mark.upto > 0);
        let sets = |entry: &Contribution<_>| matches!(entry, Contribution::Set { at, .. } if at.0 > 0);
        if edit.iter().any(|(_, entry)| resets(entry) || sets(entry)) {
            replay.overwrite(sides)?;
        }
        let mut replayed = Self { live: edit.clone() };
        for (dot, entry) in edit.iter() {
            let Contribution::Tally(tally) = entry else { continue };
            let run = Dot::new(dot.actor, tally.run);
            for (earlier_dot, earlier) in withdrawn.iter() {
                if let Contribution::Tally(earlier) = earlier
                    && Dot::new(earlier_dot.actor, earlier.run) == run
                {
                    replay.restarts.insert(run, (dot.counter, earlier.total));
                }
            }
            if let Some(&(first, before)) = replay.restarts.get(&run) {
                let total = tally.total.checked_sub(before).ok_or(Dependent)?;
                replayed.replace(*dot, Contribution::Tally(Tally { run: first, total, reset: Mark::default() }));
            }
        }
        Ok(replayed)
    }
}
