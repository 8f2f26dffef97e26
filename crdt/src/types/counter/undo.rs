//! Undo for counters and numbers. An increment is undone by its opposite, and a reset or assignment by adding back the
//! total that it replaced, so the increments of others stay.

use causal::{Actor, Dot};

use crate::kernel::undo::Renames;
use crate::types::counter::{Contribution, Live, increment, tallies};
use crate::{Decimal, Edit, Error, Mark, Seen, Tally};

fn running<'l, A: Actor + 'l>(
    live: impl Iterator<Item = (&'l Dot<A>, &'l Contribution<A>)>,
) -> impl Iterator<Item = (&'l Dot<A>, &'l Tally)> {
    live.filter_map(|(dot, it)| if let Contribution::Tally(tally) = it { Some((dot, tally)) } else { None })
}

/// Returns the total of the same run among `live`, if it is there.
fn total_in<A: Actor>(live: &Live<A>, dot: &Dot<A>, tally: &Tally) -> Option<Decimal> {
    let same = running(live.iter()).find(|(other, it)| other.actor == dot.actor && it.run == tally.run);
    same.map(|(_, tally)| tally.total)
}

/// Returns the live tally that still counts the increment with this dot.
fn counting<A: Actor>(place: &Edit<'_, Live<A>>, dot: &Dot<A>) -> Option<(Dot<A>, Tally)> {
    let is_its_run = |(live, tally): &(&Dot<A>, &Tally)| {
        live.actor == dot.actor && (tally.run..=live.counter).contains(&dot.counter)
    };
    let (live, tally) = running(place.everything()).find(is_its_run)?;
    let marks = place.everything().flat_map(|(_, it)| it.seen());
    let marks = marks.filter(|seen| seen.run.actor == dot.actor && seen.run.counter == tally.run).map(|seen| seen.mark);
    marks.chain([tally.reset]).all(|mark| mark.upto < dot.counter).then(|| (live.clone(), *tally))
}

pub(super) fn revert<A: Actor>(
    place: &mut Edit<'_, Live<A>>,
    [added, removed]: [&Live<A>; 2],
    renames: &mut Renames<A>,
) -> Result<(), Error<A>> {
    for (dot, tally) in running(added.iter()) {
        let (first, before) = (Dot { counter: tally.run, ..dot.clone() }, total_in(removed, dot, tally));
        let amount = tally.total.checked_sub(before.unwrap_or_default()).ok_or(Error::Overflow)?;
        // If the run was reset and that was undone, another increment stands for it.
        let restored = Some(renames.latest(&first)).filter(|latest| *latest != first);
        match counting(place, restored.as_ref().unwrap_or(dot)) {
            // Undoing the only increment of a run leaves no zero behind.
            Some((live, now)) if before.is_none() && now.total == amount && now.reset.upto == 0 => {
                let (run, mark) =
                    (Dot { counter: now.run, ..live.clone() }, Mark { upto: live.counter, total: now.total });
                place.mint(|_| Contribution::Reset(vec![Seen { run, mark }]))?;
                place.supersede(live);
            }
            Some(_) => {
                drop(increment(place.reborrow(), Decimal::default().checked_sub(amount).ok_or(Error::Overflow)?)?)
            }
            None => {}
        }
    }
    // An assignment by another replica since then has the last word.
    let own: Vec<Dot<A>> = added.dots().map(|dot| renames.latest(dot)).collect();
    let is_set = |(_, it): &(&Dot<A>, &Contribution<A>)| matches!(it, Contribution::Set { .. });
    let (ours, theirs): (Vec<_>, Vec<_>) = place.everything().filter(is_set).partition(|(dot, _)| own.contains(dot));
    let ours: Vec<(Dot<A>, Vec<Seen<A>>)> =
        ours.into_iter().map(|(dot, it)| (dot.clone(), it.seen().to_vec())).collect();
    // The undo of an increment leaves the earlier assignments. Its reset stays until an assignment that has seen it replaces it.
    let redoes_increment = !renames.is_undo
        && !added.iter().chain(removed.iter()).any(|it| is_set(&it))
        && place.everything().any(|(dot, _)| own.contains(dot));
    let is_overwritten = ours.is_empty() && (!theirs.is_empty() || added.iter().any(|it| is_set(&it)));
    if is_overwritten && !redoes_increment {
        return Ok(());
    }
    for (dot, seen) in ours {
        if !seen.is_empty() {
            place.mint(|_| Contribution::Reset(seen))?;
        }
        place.supersede(dot);
    }
    for (old, set) in removed.iter().filter(is_set) {
        renames.add(old.clone(), 1, place.mint(|_| set.clone())?);
    }
    let mut replaced = removed.clone();
    replaced.retain(|dot, it| !matches!(it, Contribution::Tally(tally) if total_in(added, dot, tally).is_some()));
    let total = tallies(replaced.iter());
    if !total.is_empty() {
        let new = increment(place.reborrow(), total.value())?;
        running(replaced.iter())
            .for_each(|(dot, it)| renames.add(Dot { counter: it.run, ..dot.clone() }, 1, new.clone()));
    }
    Ok(())
}
