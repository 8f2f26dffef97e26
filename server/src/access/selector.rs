//! A selector: one set of allowed commands, keys and channels. A user has a root selector and optionally more in
//! parentheses. A command is allowed if any of them allows it.

use crate::access::commands::{Commands, Effect, UNKNOWN};
use crate::access::patterns::Patterns;
use crate::access::required::{Access, Denied, Required};

/// The errors for invalid rules, worded as in Redis.
pub(super) const SYNTAX: &str = "Syntax error";
const REDUNDANT_KEY: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. \
    Try 'resetkeys' to start with an empty list of patterns";
const REDUNDANT_CHANNEL: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any \
    effect. Try 'resetchannels' to start with an empty list of channels";

const DATABASES: &str = "Dotted cannot limit a user to some databases: use key patterns, or deny SELECT";

/// The selector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selector {
    commands: Commands,
    keys: Patterns,
    channels: Patterns,
}

impl Default for Selector {
    /// One that permits nothing.
    fn default() -> Self {
        Self { commands: Commands::new(Effect::Forbid), keys: Patterns::default(), channels: Patterns::default() }
    }
}

impl Selector {
    /// One that permits everything.
    pub(crate) fn all() -> Self {
        Self { commands: Commands::new(Effect::Allow), keys: Patterns::all(), channels: Patterns::all() }
    }

    pub(crate) fn is_all(&self) -> bool {
        self.commands.is_all() && self.keys.is_all() && self.channels.is_all()
    }

    /// Returns a selector that allows nothing that either of these denies.
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        Self {
            commands: self.commands.intersection(&other.commands),
            keys: self.keys.intersection(&other.keys),
            channels: self.channels.intersection(&other.channels),
        }
    }

    /// Applies one rule.
    pub(crate) fn apply(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        let is_blank = |byte: &u8| byte.is_ascii_whitespace() || *byte == 0;
        match rule.to_ascii_lowercase().as_slice() {
            b"allkeys" => self.keys = Patterns::all(),
            b"resetkeys" => self.keys = Patterns::default(),
            b"allchannels" => self.channels = Patterns::all(),
            b"resetchannels" => self.channels = Patterns::default(),
            b"allcommands" => self.commands = Commands::new(Effect::Allow),
            b"nocommands" => self.commands = Commands::new(Effect::Forbid),
            // Valkey writes it for every user whom it does not limit to some databases.
            b"alldbs" => {}
            limit if limit == b"resetdbs" || limit.starts_with(b"db=") => return Err(DATABASES),
            _ if rule.iter().any(is_blank) => return Err(SYNTAX),
            _ => return self.apply_prefixed(rule),
        }
        Ok(())
    }

    fn apply_prefixed(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        let (sign, rest) = rule.split_first().ok_or(SYNTAX)?;
        match sign {
            b'~' => self.keys.add(rest, Access::BOTH, REDUNDANT_KEY),
            b'&' => self.channels.add(rest, Access::BOTH, REDUNDANT_CHANNEL),
            b'%' => {
                let at = rest.iter().position(|byte| *byte == b'~').filter(|at| *at > 0).ok_or(SYNTAX)?;
                let access = rest[..at].iter().try_fold(Access::NONE, |access, letter| match letter {
                    b'R' | b'r' => Ok(access.union(Access::READ)),
                    b'W' | b'w' => Ok(access.union(Access::WRITE)),
                    _ => Err(SYNTAX),
                })?;
                self.keys.add(&rest[at + 1..], access, REDUNDANT_KEY)
            }
            b'+' | b'-' => {
                let effect = if *sign == b'+' { Effect::Allow } else { Effect::Forbid };
                self.commands.apply(effect, std::str::from_utf8(rest).map_err(|_| UNKNOWN)?)
            }
            _ => Err(SYNTAX),
        }
    }

    /// Checks a command. A denial comes with the index of the offending key or channel.
    pub(crate) fn check(&self, required: &Required<'_>) -> Result<(), (usize, Denied)> {
        if let Some(id) = required.command.filter(|id| !self.commands.allows(*id)) {
            return Err((0, Denied::Command(id)));
        }
        if let Some(access) = required.every_key.filter(|access| !self.keys.allows_all(*access)) {
            debug_assert!(access != Access::NONE, "a command that may touch any key must read or write");
            return Err((0, Denied::Key(b"*".to_vec())));
        }
        let refused = required.keys.iter().enumerate().find(|(_, (key, access))| !self.keys.allows(key, *access));
        if let Some((index, (key, _))) = refused {
            return Err((index, Denied::Key(key.to_vec())));
        }
        let is_allowed = |channel: &[u8]| match required.channels_are_patterns {
            true => self.channels.contains(channel),
            false => self.channels.allows(channel, Access::NONE),
        };
        match required.channels.iter().enumerate().find(|(_, channel)| !is_allowed(channel)) {
            Some((index, channel)) => Err((index, Denied::Channel(channel.to_vec()))),
            None => Ok(()),
        }
    }

    pub(crate) fn may_write_prefix(&self, prefix: &[u8]) -> bool {
        self.keys.allows_prefix(prefix, Access::WRITE) && self.commands.allows_a_write()
    }

    /// Returns the fields of `ACL GETUSER`.
    pub(crate) fn parts(&self) -> [(&'static str, Vec<u8>); 3] {
        [
            ("commands", self.commands.describe().into_bytes()),
            ("keys", self.keys.describe("~")),
            ("channels", self.channels.describe("&")),
        ]
    }

    /// Formats the selector as rules.
    pub(crate) fn describe(&self) -> Vec<u8> {
        let [(_, commands), (_, keys), (_, channels)] = self.parts();
        let reset = if self.channels.is_all() { &b""[..] } else { b"resetchannels" };
        let rules = [&keys[..], reset, &channels, &commands];
        rules.into_iter().filter(|rule| !rule.is_empty()).collect::<Vec<_>>().join(&b' ')
    }
}
