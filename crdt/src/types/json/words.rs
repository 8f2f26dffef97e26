//! Sets a text by replacing whole words, and settles sets that overlap.
//!
//! Two sets that each changed some digits of a number would merge into a third number. So a set replaces each word that
//! differs, and a [note](super::notes) says which. Of two sets that replace one character, one stays and the other is a conflict.

use std::cmp::Reverse;
use std::ops::Range;

use causal::{Actor, CausalContext, Dot, Hlc};

use crate::btree::BTreeMap;
use crate::kernel::renaming::push_pair;
use crate::kernel::repair::Link;
use crate::kernel::undo::Renames;
use crate::types::json::moves::graph::overlaps;
use crate::types::json::notes::conflicts::ConflictNote;
use crate::types::json::notes::sets::Replacement;
use crate::types::json::notes::{Kind, Note};
use crate::types::json::observe::Observer;
use crate::types::json::reinsertions::Originals;
use crate::types::json::rewrites::Rewrite;
use crate::types::json::{Json, align, conflicts};
use crate::{DotStore, Edit, Error};

/// The most runs of dots that a note takes over from the one that it replaces.
const MAX_INHERITED_RUNS: usize = 32;

/// The time of a set that was undone. It loses against any other, and is no conflict.
const UNDONE: Hlc = Hlc(0);

/// Returns whether a character continues a word. In scripts without spaces each is a word of its own.
fn is_in_word(character: char) -> bool {
    let has_no_spaces = matches!(
        u32::from(character),
        0x0e00..=0x109f | 0x1780..=0x17ff | 0x2e80..=0xa4cf | 0xf900..=0xfaff | 0xff66..=0xff9f | 0x2_0000..=0x3_ffff
    );
    character.is_alphanumeric() && !has_no_spaces
}

/// Returns whether a character belongs to the one before it: an accent, a variation selector, a skin tone or a joiner.
fn is_modifier(character: char) -> bool {
    matches!(u32::from(character), 0x300..=0x36f | 0x200d | 0x20e3 | 0xfe00..=0xfe0f | 0x1_f3fb..=0x1_f3ff | 0xe_0020..=0xe_007f)
}

/// Returns whether the character at an index is in the same word as the one before it. A number includes its separators, as
/// in 1,000.50, 12:30 or 2026-12-30.
fn continues_word(text: &[char], index: usize) -> bool {
    let is_digit = |at: Option<usize>| at.and_then(|at| text.get(at)).is_some_and(|it| it.is_numeric());
    let is_separator = |at: usize| ".,:/-'".contains(text[at]) && is_digit(at.checked_sub(1)) && is_digit(Some(at + 1));
    let is_flag = |character: char| (0x1_f1e6..=0x1_f1ff).contains(&u32::from(character));
    let (before, next) = (text[index - 1], text[index]);
    ((is_in_word(before) || is_modifier(before)) && is_in_word(next))
        || is_separator(index - 1)
        || is_separator(index)
        || is_modifier(next)
        || before == '\u{200d}'
        || (is_flag(before) && is_flag(next))
}

fn words_of(text: &[char]) -> Vec<&[char]> {
    let (mut words, mut start) = (Vec::new(), 0);
    for end in (1..=text.len()).filter(|end| *end == text.len() || !continues_word(text, *end)) {
        words.push(&text[start..end]);
        start = end;
    }
    words
}

/// Returns the ranges of an old text to replace, each with its range in the new one, ascending.
fn differences(old: &[char], new: &[char]) -> Vec<(Range<usize>, Range<usize>)> {
    let words = [old, new].map(words_of);
    let hash = |word: &&[char]| word.iter().fold(0, |sum, it| align::mix(sum, u32::from(*it).into()));
    let hashes = words.each_ref().map(|words| Vec::from_iter(words.iter().map(hash)));
    let starts = words.map(|words| {
        let ends = words.iter().scan(0, |end, word| {
            *end += word.len();
            Some(*end)
        });
        Vec::from_iter([0].into_iter().chain(ends))
    });
    let range = |side: usize, words: Range<usize>| starts[side][words.start]..starts[side][words.end];
    align::differences(&hashes[0], &hashes[1]).into_iter().map(|(old, new)| (range(0, old), range(1, new))).collect()
}

impl<A: Actor> Json<A> {
    /// Returns the characters that show, and their dots.
    fn characters(&self) -> (Vec<Dot<A>>, Vec<char>) {
        let shown = self.text().into_iter().flat_map(|text| text.characters().dotted().take(text.len()));
        shown.map(|(dot, character)| (dot, *character)).unzip()
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Returns `false`, and writes nothing, if the texts have too little in common.
    pub(super) fn assign_words(&mut self, old: &Json<A>, string: &str) -> Result<bool, Error<A>> {
        let (dots, characters) = old.characters();
        let new = Vec::from_iter(string.chars());
        let differences = differences(&characters, &new);
        let changed = |(from, to): &(Range<usize>, Range<usize>)| {
            from.len() - align::common_ends(&characters[from.clone()], &new[to.clone()]).iter().sum::<usize>()
        };
        let kept = characters.len() - differences.iter().map(changed).sum::<usize>();
        if 2 * kept <= characters.len().min(new.len()) {
            return Ok(false);
        }
        // An atom stands for the neighbour that the first or the last word lacks.
        let end = old.fields.atoms.dots().next();
        let earlier = old.replacements();
        for (removed, inserted) in differences.into_iter().rev() {
            // The new word goes inside the old one, so that what is typed at either end of that keeps its side.
            let at = removed.start + usize::from(removed.len() > 1);
            let minted = self.session.mark();
            let mut text = self.text();
            text.characters().insert(at, new[inserted.clone()].iter().copied())?;
            text.remove(at + inserted.len()..removed.end + inserted.len())?;
            text.remove(removed.start..at)?;
            let written = self.session.minted[minted..].iter().rev().take(inserted.len()).rev().cloned().collect();
            let Some(Note { id, at, key, .. }) = self.new_note(Kind::Replaced)? else { continue };
            let indexes = [removed.start.checked_sub(1), Some(removed.end)];
            let neighbours = Some(indexes.map(|at| at.and_then(|at| dots.get(at)).or(end).unwrap_or(&id).clone()));
            let old_len = removed.len() as u64;
            let removed = dots[removed].iter().cloned().collect();
            let mut note = Replacement { id, at, key, removed, written, neighbours, old_len };
            // A word that is typed by sets has one note.
            let is_replaced =
                |it: &Replacement<A>| !it.written.is_empty() && it.removed.runs().count() < MAX_INHERITED_RUNS;
            for (dot, replaced) in earlier.iter().filter(|(_, it)| is_replaced(it)) {
                if note.removed.covers(&replaced.written) {
                    note.removed.union(&replaced.removed);
                    self.remove_note(dot);
                }
            }
            self.put_note(&note.to_note())?;
        }
        Ok(true)
    }

    /// Reverts an edit of the text. A word stays if another set has replaced it since, and a word that comes back belongs to
    /// the set that had replaced it.
    pub(super) fn revert_words(
        &mut self,
        [added, removed]: [&Json<A>; 2],
        renames: &mut Renames<A>,
    ) -> Result<(), Error<A>> {
        let mut notes = added.replacements();
        let mut restored = None;
        let names =
            |dots: &CausalContext<A>, renames: &Renames<A>| dots.dots().map(|dot| renames.latest(&dot)).collect();
        if let Some(live) = self.base.filter(|_| !notes.is_empty()).map(|base| base.fields.text.dots()) {
            let written = |note: &Replacement<A>| names(&note.written.intersection(&added.fields.text.dots()), renames);
            let is_overwritten = |note: &Replacement<A>| {
                let written: CausalContext<A> = written(note);
                !written.is_empty() && written.intersection(&live).is_empty()
            };
            for (_, note) in notes.extract_if(.., |(_, note)| is_overwritten(note)) {
                let all = restored.get_or_insert_with(|| removed.fields.text.dots());
                *all = all.minus(&note.removed).minus(&note.written);
            }
        }
        // The sets of others keep the words that they have replaced while those were removed.
        if !added.has_note(Kind::Replaced) && !removed.fields.text.is_bottom() {
            let sets = self.base.map(|base| base.replacements()).unwrap_or_default();
            for (_, note) in sets.iter().filter(|(_, note)| note.at != UNDONE) {
                let all = restored.get_or_insert_with(|| removed.fields.text.dots());
                *all = all.minus(&note.removed);
            }
        }
        let part = restored.map(|dots| removed.fields.text.part(&dots));
        let step = [&added.fields.text, part.as_ref().unwrap_or(&removed.fields.text)];
        let mark = renames.mark();
        DotStore::revert(&mut self.fields().field(|it| &it.text, |it| &mut it.text), step, renames)?;
        if let Some(base) = self.base.filter(|base| base.has_note(Kind::Kept) && !step[0].is_bottom()) {
            self.remove_characters(base, &Originals::new(&base.reinsertions()).equivalents(&step[0].dots()));
        }
        // Concurrent sets and creations are settled as wholes.
        if notes.is_empty() && !removed.has_atoms() {
            self.note_reinsertion(renames.added_since(mark), CausalContext::new())?;
        }
        let Some(base) = self.base.filter(|_| !notes.is_empty()) else { return Ok(()) };
        let now = renames.with_pending();
        let earlier = base.replacements();
        let back = step[1].dots();
        for (_, mut note) in notes {
            let is_own = |dot: &Dot<A>, it: &Replacement<A>| {
                it.id == note.id || (dot.actor == *self.actor() && !it.removed.intersection(&note.removed).is_empty())
            };
            let own = Vec::from_iter(earlier.iter().filter(|(dot, it)| is_own(dot, it)));
            own.into_iter().for_each(|(dot, _)| self.remove_note(dot));
            let mut old = note.removed.clone();
            old.union(&note.written);
            note.written.union(&names(&old.intersection(&back), &now));
            note.at = if note.at == UNDONE { self.now() } else { UNDONE };
            self.put_note(&note.to_note())?;
        }
        Ok(())
    }

    /// Settles the concurrent sets of one text that overlap, and returns whether there were any.
    pub(super) fn repair_words(&mut self) -> Result<bool, Error<A>> {
        let mut found = None;
        self.base.into_iter().for_each(|root| {
            root.each_open_place(&mut |address, place, _| {
                if found.is_none() && place.note_kinds().any(|(_, kind)| kind == Kind::Replaced) {
                    found = Overlap::in_text(place).map(|overlap| (address.to_vec(), overlap));
                }
            });
        });
        let Some((address, overlap)): Option<(Vec<Link<A>>, Overlap<'_, A>)> = found else { return Ok(false) };
        self.at_address(&address, &mut |place| overlap.settle(place)).map(|()| true)
    }
}

/// The sets of a text that have lost against concurrent ones.
struct Overlap<'j, A: Actor> {
    place: &'j Json<A>,
    /// The notes of the losers, and their characters.
    lost: CausalContext<A>,
    /// For each loser that wrote the same as its winner: a note that pairs their characters.
    equal: Vec<Note<A>>,
    /// The note of another loser, and the characters that its text lacks: those of the winners, and those that sets have replaced.
    unequal: Option<(Replacement<A>, CausalContext<A>)>,
}

impl<'j, A: Actor> Overlap<'j, A> {
    fn in_text(place: &'j Json<A>) -> Option<Self> {
        let mut notes = place.replacements();
        // An undo writes a set's note again, with more characters. That may follow a move before the removal of the old one.
        let mut latest = BTreeMap::<Dot<A>, u64>::new();
        for (_, note) in &notes {
            let len = latest.entry(note.id.clone()).or_default();
            *len = note.written.len().max(*len);
        }
        notes.retain(|(_, note)| note.written.len() == latest[&note.id]);
        // The set that has replaced more wins, because the text lacks all that either has replaced.
        let rank = |(at, (_, note)): (usize, &(_, Replacement<A>))| {
            (Reverse((note.at != UNDONE, note.removed.len(), note.at, note.key)), at)
        };
        let ranked = crate::btree::collect(notes.iter().enumerate().map(|it| (rank(it), it.1)));
        let mut claimed = CausalContext::new();
        let mut winners = Vec::<&Replacement<A>>::new();
        // The winners that have only inserted.
        let mut gaps = Vec::new();
        let mut found = Self { place, lost: CausalContext::new(), equal: Vec::new(), unequal: None };
        let text = std::cell::OnceCell::new();
        let written = |note: &Replacement<A>| {
            let (dots, characters) = text.get_or_init(|| place.characters());
            let own = descendants(note, &notes);
            let all = dots.iter().cloned().zip(characters.iter().copied());
            all.filter(|(dot, _)| own.contains(dot)).unzip::<_, _, Vec<Dot<A>>, String>()
        };
        for (dot, note) in ranked.into_values() {
            let winner = match note.removed.is_empty() {
                true => gaps.iter().copied().find(|it: &&Replacement<A>| {
                    it.neighbours == note.neighbours && !written(note).1.is_empty() && written(it).1 == written(note).1
                }),
                false if claimed.intersection(&note.removed).is_empty() => None,
                false => winners.iter().copied().find(|it| !it.removed.intersection(&note.removed).is_empty()),
            };
            let Some(winner) = winner else {
                claimed.union(&note.removed);
                if note.removed.is_empty() {
                    gaps.push(note)
                } else {
                    winners.push(note)
                }
                continue;
            };
            // The winner has replaced what this one wrote, and the removal of the note has not arrived yet.
            if note.at != UNDONE && !winner.removed.intersection(&note.written).is_empty() {
                found.lost.union(&winner.removed.intersection(&note.written).with((*dot).clone()));
                continue;
            }
            let [(mut ours, lost), (theirs, won)] = [note, winner].map(written);
            ours.retain(|dot| !theirs.contains(dot));
            found.lost.extend(ours.iter().cloned().chain([(*dot).clone()]));
            // A later set may have replaced the word that the undo has brought back.
            if note.at == UNDONE && ours.iter().all(|dot| note.written.contains(dot)) {
                continue;
            } else if lost != won {
                found.unequal.get_or_insert_with(|| (note.clone(), CausalContext::new())).1.extend(theirs);
            } else if !ours.is_empty() {
                let replaced = ours.iter().cloned().collect();
                let mut kept = Rewrite { replaced, ..Rewrite::new(1, CausalContext::new().with((*dot).clone())) };
                for (old, new) in ours.into_iter().zip(theirs) {
                    push_pair(&mut kept.names, old, 1, new);
                }
                found.equal.push(kept.fill(Note::new(Kind::Kept, note.id.clone(), note.at, 0)));
            }
        }
        // A set may follow a move before its removal does.
        found.lost.union(&claimed.intersection(&place.fields.text.dots()));
        if let Some((loser, omitted)) = &mut found.unequal {
            omitted.union(&claimed);
            omitted.union(&loser.removed);
        }
        (!found.lost.is_empty()).then_some(found)
    }

    fn settle(&self, place: &mut Edit<'_, Json<A>>) -> Result<(), Error<A>> {
        place.erase(&self.place.part(&self.lost))?;
        self.equal.iter().try_for_each(|kept| place.put_note(kept))?;
        let Some((loser, omitted)) = &self.unequal else { return Ok(()) };
        let (dots, characters) = self.place.characters();
        let text: String =
            dots.iter().zip(characters).filter(|(dot, _)| !omitted.contains(dot)).map(|(_, it)| it).collect();
        // Nothing is left to restore in a removed text. If its record was removed, that conflict has the loser's words.
        if text.is_empty() && !self.place.has_atoms() {
            return Ok(());
        }
        let value = conflicts::listed(text.into(), serde_json::json!([[]]));
        // Without its characters, the resolution of any other conflict with that set would hide this one.
        let edits = loser.written.clone();
        let note = ConflictNote {
            id: loser.id.clone(),
            at: loser.at,
            cause: loser.key,
            edits,
            is_erased: true,
            value,
            agrees: false,
        };
        place.put_note(&note.into_note(Kind::Listed))
    }
}

impl<A: Actor> Json<A> {
    /// Returns the characters that sets have replaced, and those of the undos that lose against a set.
    pub(super) fn overwritten_words(&self) -> CausalContext<A> {
        let (undos, sets): (Vec<_>, Vec<_>) = self.replacements().into_iter().partition(|(_, note)| note.at == UNDONE);
        let mut dots = CausalContext::new();
        for (_, set) in &sets {
            dots.union(&set.removed);
        }
        for (_, undo) in &undos {
            let restored = undo.written.intersection(&self.fields.text.dots());
            let is_rival = |set: &Replacement<A>| {
                set.id != undo.id && overlaps(&set.removed, &undo.removed) && !overlaps(&set.removed, &restored)
            };
            if sets.iter().any(|(_, set)| is_rival(set)) {
                dots.union(&undo.written);
            }
            dots.union(&undo.removed);
        }
        dots
    }
}

/// Returns the characters that a set has written, and those that later sets have put in their place.
fn descendants<A: Actor>(note: &Replacement<A>, all: &[(&Dot<A>, Replacement<A>)]) -> CausalContext<A> {
    let mut written = note.written.clone();
    loop {
        let before = written.len();
        for (_, later) in all {
            if !later.removed.intersection(&written).is_empty() {
                written.union(&later.written);
            }
        }
        if written.len() == before {
            return written;
        }
    }
}

impl<A: Actor> Observer<'_, A> {
    /// Notes a text whole if a set replaces a word in which this replica has concurrent keystrokes.
    pub(super) fn replaced_words(&mut self, ours: &Json<A>, notes: &[(&Dot<A>, Replacement<A>)]) {
        let Some(text) = ours.text().filter(|_| !notes.is_empty()) else { return };
        let (dots, characters) = ours.characters();
        let rivals = std::cell::OnceCell::new();
        for (own_dot, note) in notes {
            let position = |dot: &Dot<A>, end: usize| match text.characters().position_of(dot) {
                Some((index, is_live)) => Some(index + usize::from(is_live && end == 0)),
                None => ours.fields.atoms.get(dot).map(|_| end),
            };
            let ends = note
                .neighbours
                .as_ref()
                .and_then(|[before, after]| position(before, 0).zip(position(after, dots.len())));
            let Some(region) = ends.map(|(start, end)| start..end.max(start)) else {
                self.findings.is_due = true;
                continue;
            };
            let is_claimed = |at: &usize| note.removed.contains(&dots[*at]);
            let claimed = Vec::from_iter(region.clone().filter(is_claimed));
            if claimed.len() as u64 == note.old_len && claimed.len() == region.len() {
                continue;
            }
            self.findings.is_due = true;
            let rivals: &Vec<_> = rivals.get_or_init(|| ours.replacements());
            if rivals
                .iter()
                .any(|(dot, it)| !self.merge.gone().contains(dot) && !it.removed.intersection(&note.removed).is_empty())
            {
                continue;
            }
            let is_cut = (claimed.len() as u64) < note.old_len
                && self.merge.own.covers(&note.removed)
                && !note.written.is_empty();
            let is_cut = is_cut && self.moved_away().intersection(&note.removed).is_empty();
            let is_joined = |one: usize, other: usize| is_in_word(characters[one]) && is_in_word(characters[other]);
            let touches = |at: &usize| match (claimed.first(), claimed.last()) {
                (Some(first), _) if at < first => at + 1 == *first && is_joined(*at, *first),
                (_, Some(last)) if at > last => *at == last + 1 && is_joined(*at, *last),
                (first, _) => first.is_some(),
            };
            let typed = region.filter(|at| !is_claimed(at) && !self.merge.gone().contains(&dots[*at])).filter(touches);
            let typed: CausalContext<A> = typed.map(|at| dots[at].clone()).collect();
            if is_cut || !typed.is_empty() {
                self.list(ours, Some((own_dot, note.key)), typed);
            }
        }
    }
}
