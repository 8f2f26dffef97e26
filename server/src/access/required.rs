//! The permissions that a command needs, and the reasons for denying it.

use crate::access::catalog::{Catalog, CommandId};

/// A kind of access to a key, needed or granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Access(u8);

impl Access {
    /// Only checks existence or size.
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const READ: Self = Self(1);
    pub(crate) const WRITE: Self = Self(2);
    pub(crate) const BOTH: Self = Self(3);

    pub(crate) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(crate) fn covers(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

/// The permissions that a command needs.
#[derive(Default)]
pub(crate) struct Required<'a> {
    /// The command or subcommand; `None` if every user may run it.
    pub(crate) command: Option<CommandId>,
    /// Its keys, each with the access that it needs.
    pub(crate) keys: Vec<(&'a [u8], Access)>,
    /// Set if the command may touch any key.
    pub(crate) every_key: Option<Access>,
    /// Its channels.
    pub(crate) channels: Vec<&'a [u8]>,
    /// The channels are patterns: each must equal one of the user's patterns literally.
    pub(crate) channels_are_patterns: bool,
}

/// The command, key or channel that was denied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Denied {
    Command(CommandId),
    Key(Vec<u8>),
    Channel(Vec<u8>),
}

impl Denied {
    /// The `reason` field of `ACL LOG`.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Denied::Command(_) => "command",
            Denied::Key(_) => "key",
            Denied::Channel(_) => "channel",
        }
    }

    /// Ranks denials: a higher one got further through the checks.
    pub(crate) fn rank(&self) -> u8 {
        match self {
            Denied::Command(_) => 0,
            Denied::Key(_) => 1,
            Denied::Channel(_) => 2,
        }
    }

    /// The name of the denied command, key or channel.
    pub(crate) fn object(&self) -> String {
        match self {
            Denied::Command(id) => Catalog::get().name(*id).to_owned(),
            Denied::Key(name) | Denied::Channel(name) => String::from_utf8_lossy(name).into_owned(),
        }
    }

    /// The error for a client.
    pub(crate) fn to_client(&self) -> String {
        let what = match self {
            Denied::Command(_) => format!("run the '{}' command", self.object()),
            Denied::Key(_) => "access one of the keys used as arguments".to_owned(),
            Denied::Channel(_) => "access one of the channels used as arguments".to_owned(),
        };
        format!("NOPERM this user has no permissions to {what}")
    }

    /// The error for a script.
    pub(crate) fn to_script(&self) -> String {
        let what = match self {
            Denied::Command(_) => "run this command or subcommand",
            Denied::Key(_) => "access at least one of the keys mentioned in the command arguments",
            Denied::Channel(_) => "publish to the channel mentioned in the command",
        };
        format!("ERR The user executing the script can't {what}")
    }

    /// The error for a transaction whose commands were permitted when they were queued.
    pub(crate) fn to_transaction(&self) -> String {
        let what = match self {
            Denied::Command(_) => "execute the command or subcommand",
            Denied::Key(_) => "touch the specified keys",
            Denied::Channel(_) => "access one of the channels used as arguments to the command",
        };
        format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no \
             longer allowed for the following reason: no permission to {what}"
        )
    }

    /// The reply of `ACL DRYRUN`.
    pub(crate) fn to_dry_run(&self) -> String {
        let verb = if matches!(self, Denied::Command(_)) { "run" } else { "access" };
        format!("This user has no permissions to {verb} the '{}' {}", self.object(), self.reason())
    }
}
