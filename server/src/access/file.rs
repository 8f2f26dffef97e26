//! The ACL file (`--aclfile`): one `user <name> <rule> ..` line per user, as in Redis. Lines that start with `#` are
//! ignored.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use crate::access::user::{Definition, User};
use crate::base::config::sources::Origin;
use crate::base::error::Error;
use crate::base::os::files;

/// Parses the file. If any line is invalid, returns the errors of all invalid lines.
pub(crate) fn read(path: &Path) -> Result<BTreeMap<String, Definition>, String> {
    let shown = path.display();
    let text = files::read_text(path).map_err(|why| format!("Error loading ACLs, opening file '{shown}': {why}"))?;
    let mut users = BTreeMap::new();
    let mut errors = Vec::new();
    for (number, line) in text.split(|byte| *byte == b'\n').enumerate() {
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        match parse_user(line) {
            Ok((name, _)) if users.contains_key(&name) => {
                errors.push(format!("{shown}:{}: duplicate user '{name}' found.", number + 1));
            }
            Ok((name, definition)) => drop(users.insert(name, definition)),
            Err(why) => errors.push(format!("{shown}:{}: {why}", number + 1)),
        }
    }
    if errors.is_empty() {
        return Ok(users);
    }
    let why = "WARNING: ACL errors detected, no change to the previously active ACL rules was performed";
    Err(format!("{} {why}", errors.join(". ")))
}

/// Parses the `user` lines of a configuration file.
pub(super) fn read_user_lines(lines: &[(String, Origin)]) -> Result<BTreeMap<String, Definition>, Error> {
    let mut users = BTreeMap::new();
    for (line, origin) in lines {
        let invalid = |why: String| Error::Setting(origin.to_string(), why);
        let (name, definition) = parse_user(format!("user {line}").as_bytes()).map_err(invalid)?;
        if users.insert(name.clone(), definition).is_some() {
            return Err(invalid(format!("the user {name} is defined twice")));
        }
    }
    Ok(users)
}

fn parse_user(line: &[u8]) -> Result<(String, Definition), String> {
    let words: Vec<&[u8]> = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect();
    let (name, rules) = match &words[..] {
        [keyword, name, rules @ ..] if keyword.eq_ignore_ascii_case(b"user") => (name, rules),
        _ => return Err("should start with user keyword followed by the username.".to_owned()),
    };
    let name = std::str::from_utf8(name).map_err(|_| "the username is not valid UTF-8.")?;
    let mut definition = Definition::default();
    definition
        .apply_all(rules)
        .map_err(|why| why.replace("Error in ACL SETUSER modifier", "Error in user declaration"))?;
    Ok((name.to_owned(), definition))
}

/// Replaces the file atomically and keeps its mode. A new file is readable only by its owner.
pub(crate) fn write(path: &Path, users: &[Arc<User>]) -> io::Result<()> {
    let draft = path.with_extension("acl-new");
    let mut file = files::create_private(&draft)?;
    if let Ok(before) = std::fs::metadata(path) {
        file.set_permissions(before.permissions())?;
    }
    for user in users {
        file.write_all(&user.describe())?;
        file.write_all(b"\n")?;
    }
    file.sync_all()?;
    files::rename_durably(&draft, path)
}

#[cfg(all(test, unix))]
mod tests {
    use std::fs::{Permissions, metadata, set_permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn save_keeps_the_file_mode_and_creates_a_new_file_as_0600() {
        let data = tempfile::tempdir().expect("a directory");
        let path = data.path().join("users.acl");
        let users = [User::internal()];
        let mode = || metadata(&path).expect("it is there").permissions().mode() & 0o7777;
        // A leftover draft must not be reused.
        std::fs::write(path.with_extension("acl-new"), "left over").expect("it can be written");
        write(&path, &users).expect("it can be written");
        assert_eq!(mode(), 0o600);
        for kept in [0o640, 0o400, 0o644] {
            set_permissions(&path, Permissions::from_mode(kept)).expect("it is ours");
            write(&path, &users).expect("it can be written");
            assert_eq!(mode(), kept);
        }
        assert_eq!(read(&path).expect("it can be read").len(), 1);
    }
}
