//! What a command needs to be permitted, and why it was denied.

use crate::acl::catalog::{Catalog, CommandId};

/// What is done with a key, or may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Access(u8);

impl Access {
    /// It is only looked whether it is there, or how much there is.
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const READ: Self = Self(1);
    pub(crate) const WRITE: Self = Self(2);
    pub(crate) const BOTH: Self = Self(3);

    pub(super) fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) fn covers(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

/// What a command needs to be permitted.
#[derive(Default)]
pub(crate) struct Wanted<'a> {
    /// The command, or the subcommand; nothing for what everybody may do.
    pub(crate) command: Option<CommandId>,
    /// Its keys, and what is done with each.
    pub(crate) keys: Vec<(&'a [u8], Access)>,
    /// It may meet any key.
    pub(crate) every_key: Option<Access>,
    /// Its channels.
    pub(crate) channels: Vec<&'a [u8]>,
    /// They are patterns: each must be one that the rights name, letter by letter.
    pub(crate) channels_are_patterns: bool,
}

/// What is in the way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Denied {
    Command(CommandId),
    Key(Vec<u8>),
    Channel(Vec<u8>),
}

impl Denied {
    /// The word of ACL LOG.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Denied::Command(_) => "command",
            Denied::Key(_) => "key",
            Denied::Channel(_) => "channel",
        }
    }

    /// The greater, the nearer to being permitted.
    pub(super) fn rank(&self) -> u8 {
        match self {
            Denied::Command(_) => 0,
            Denied::Key(_) => 1,
            Denied::Channel(_) => 2,
        }
    }

    /// What was refused.
    pub(crate) fn object(&self) -> String {
        match self {
            Denied::Command(id) => Catalog::get().name(*id).to_owned(),
            Denied::Key(name) | Denied::Channel(name) => String::from_utf8_lossy(name).into_owned(),
        }
    }

    /// What a client is told.
    pub(crate) fn to_client(&self) -> String {
        match self {
            Denied::Command(_) => {
                format!("NOPERM this user has no permissions to run the '{}' command", self.object())
            }
            Denied::Key(_) => {
                "NOPERM this user has no permissions to access one of the keys used as arguments".to_owned()
            }
            Denied::Channel(_) => {
                "NOPERM this user has no permissions to access one of the channels used as arguments".to_owned()
            }
        }
    }

    /// What a script is told.
    pub(crate) fn to_script(&self) -> String {
        let what = match self {
            Denied::Command(_) => "run this command or subcommand",
            Denied::Key(_) => "access at least one of the keys mentioned in the command arguments",
            Denied::Channel(_) => "publish to the channel mentioned in the command",
        };
        format!("ERR The user executing the script can't {what}")
    }

    /// What a transaction is told whose commands were permitted when they were gathered.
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

    /// What ACL DRYRUN says.
    pub(crate) fn to_dry_run(&self) -> String {
        let object = self.object();
        match self {
            Denied::Command(_) => format!("This user has no permissions to run the '{object}' command"),
            Denied::Key(_) => format!("This user has no permissions to access the '{object}' key"),
            Denied::Channel(_) => format!("This user has no permissions to access the '{object}' channel"),
        }
    }
}
