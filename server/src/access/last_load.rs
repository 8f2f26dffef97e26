//! The node's own users as it has last applied them, by which a start knows that the ACL file or `--requirepass` is new.
//!
//! ```text
//! file `users`: postcard of the hash of --requirepass, and of each user's rules
//! ```

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::Path;

use crate::access::layers::Definitions;
use crate::access::user::Definition;
use crate::base::os::files;

const FILE: &str = "users";

type Stored = (Option<String>, BTreeMap<String, Vec<u8>>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LastLoad {
    pub(super) requirepass_hash: Option<String>,
    pub(crate) users: Definitions,
}

impl LastLoad {
    /// Returns `None` for a directory that is new or of an earlier release.
    pub(crate) fn read(directory: &Path) -> Option<Self> {
        let (requirepass_hash, stored): Stored =
            postcard::from_bytes(&std::fs::read(directory.join(FILE)).ok()?).ok()?;
        let mut users = Definitions::new();
        for (name, rules) in stored {
            users.insert(name, Definition::parse(&rules).ok()?);
        }
        Some(Self { requirepass_hash, users })
    }

    pub(crate) fn write(&self, directory: &Path) -> io::Result<()> {
        let users = self.users.iter().map(|(name, definition)| (name.clone(), definition.describe())).collect();
        let stored: Stored = (self.requirepass_hash.clone(), users);
        let path = directory.join(FILE);
        let draft = path.with_extension("draft");
        let mut file = files::create_private(&draft)?;
        file.write_all(&postcard::to_vec(&stored).map_err(io::Error::other)?)?;
        file.sync_all()?;
        files::rename_durably(&draft, &path)
    }
}
