//! The regular expressions of filters. A search takes up to the pattern's size times the text's, so it can be interrupted.

use std::fmt::Display;

use regex_automata::Input;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{NFA, WhichCaptures};
use regex_syntax::ast::ErrorKind;
use regex_syntax::hir::{Hir, Look};

use crate::base::resp::Reply;
use crate::documents::json::meter::Meter;
use crate::documents::json::path::query::Purpose;

const MAX_PATTERN_BYTES: usize = 4 * 1024;
/// One `\w` compiles to about 20 KB.
const MAX_COMPILED_BYTES: usize = 16 * 1024 * 1024;
/// The clock is checked after this many bytes of the text.
const CHECK_BYTES: usize = 64;
/// The limit on states times bytes, for a search that cannot be interrupted.
const MAX_STEPS: usize = 100_000_000;

/// The part of a text that a pattern must match.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Extent {
    Anywhere,
    Whole,
}

pub(super) struct Regex {
    dfa: DFA,
    cache: Cache,
}

fn refused(why: impl Display) -> Reply {
    Reply::error(format!("ERR cannot use the regular expression: {why}; nothing was changed"))
}

/// Returns whether a pattern with this error is invalid in every dialect.
fn is_malformed(kind: &ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::GroupUnclosed
            | ErrorKind::GroupUnopened
            | ErrorKind::EscapeUnexpectedEof
            | ErrorKind::ClassRangeInvalid
    )
}

impl Regex {
    /// Compiles a pattern. For a read it returns `None` for a malformed one, which matches nothing (RFC 9535, 2.4.6).
    pub(crate) fn new(pattern: &str, extent: Extent, purpose: Purpose) -> Result<Option<Self>, Reply> {
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(refused(format!("it is longer than {MAX_PATTERN_BYTES} bytes")));
        }
        let parsed = match regex_syntax::parse(pattern) {
            Ok(parsed) => parsed,
            Err(regex_syntax::Error::Parse(why)) => {
                // Other dialects have no nested classes, and accept `[[]`.
                let has_open_class = *why.kind() == ErrorKind::ClassUnclosed && !pattern.contains(']');
                let matches_nothing = purpose == Purpose::Read && (has_open_class || is_malformed(why.kind()));
                return if matches_nothing { Ok(None) } else { Err(refused(why.kind())) };
            }
            Err(regex_syntax::Error::Translate(why)) => return Err(refused(why.kind())),
            Err(why) => return Err(refused(why)),
        };
        // Anchors in the pattern's text could fall into a comment, or balance its brackets.
        let parsed = match extent {
            Extent::Anywhere => parsed,
            Extent::Whole => Hir::concat(vec![Hir::look(Look::Start), parsed, Hir::look(Look::End)]),
        };
        let config = NFA::config().nfa_size_limit(Some(MAX_COMPILED_BYTES)).which_captures(WhichCaptures::Implicit);
        let nfa = NFA::compiler().configure(config).build_from_hir(&parsed).map_err(refused)?;
        let config = DFA::config().unicode_word_boundary(true).skip_cache_capacity_check(true);
        let dfa = DFA::builder().configure(config).build_from_nfa(nfa).map_err(refused)?;
        Ok(Some(Self { cache: dfa.create_cache(), dfa }))
    }

    pub(crate) fn compiled_bytes(&self) -> usize {
        self.dfa.get_nfa().memory_usage()
    }

    pub(crate) fn is_match(&mut self, text: &str, meter: &Meter) -> Result<bool, Reply> {
        let mut state = self.dfa.start_state_forward(&mut self.cache, &Input::new(text)).map_err(refused)?;
        for piece in text.as_bytes().chunks(CHECK_BYTES) {
            meter.check_time()?;
            for byte in piece {
                state = self.dfa.next_state(&mut self.cache, state, *byte).map_err(refused)?;
                if state.is_quit() {
                    return self.is_match_by_nfa(text);
                }
                if state.is_match() || state.is_dead() {
                    return Ok(state.is_match());
                }
            }
        }
        Ok(self.dfa.next_eoi_state(&mut self.cache, state).map_err(refused)?.is_match())
    }

    /// A DFA cannot find word boundaries outside ASCII.
    fn is_match_by_nfa(&self, text: &str) -> Result<bool, Reply> {
        let nfa = self.dfa.get_nfa();
        if nfa.states().len().saturating_mul(text.len()) > MAX_STEPS {
            return Err(refused("with \\b, it is too large for so long a text outside ASCII"));
        }
        let machine = PikeVM::new_from_nfa(nfa.clone()).map_err(refused)?;
        Ok(machine.is_match(&mut machine.create_cache(), text))
    }
}
