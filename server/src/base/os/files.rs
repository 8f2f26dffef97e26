//! File operations that several parts share: reading text that people edit, and creating private files durably.

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::base::os::file_limit::retry_while_exhausted;

/// The largest text file that is read.
const MAX_TEXT_BYTES: u64 = 64 * 1024 * 1024;

/// Reads a text file as an editor may have saved it: with LF, CRLF or CR line ends, and with a byte order mark of UTF-8
/// or UTF-16. The result has LF line ends and no mark.
pub(crate) fn read_text(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_TEXT_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_TEXT_BYTES {
        return Err(io::Error::new(ErrorKind::FileTooLarge, format!("it is larger than {MAX_TEXT_BYTES} bytes")));
    }
    let text = match &bytes[..] {
        [0xff, 0xfe, rest @ ..] => from_utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => from_utf16(rest, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => rest.to_vec(),
    };
    let kept = text.iter().enumerate().filter(|(at, _)| !text[*at..].starts_with(b"\r\n"));
    Ok(kept.map(|(_, byte)| if *byte == b'\r' { b'\n' } else { *byte }).collect())
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<Vec<u8>> {
    let (pairs, odd) = bytes.as_chunks();
    let why = "it has a UTF-16 byte order mark but is not UTF-16: save it as UTF-8";
    match char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>() {
        Ok(text) if odd.is_empty() => Ok(text.into_bytes()),
        _ => Err(io::Error::new(ErrorKind::InvalidData, why)),
    }
}

/// Creates a file that only its owner can read at any moment. A file that was left at the path is replaced.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    let create = || File::options().write(true).create_new(true).mode(0o600).open(path);
    match create() {
        Err(why) if why.kind() == ErrorKind::AlreadyExists => std::fs::remove_file(path).and_then(|()| create()),
        created => created,
    }
}

/// Renames a file, and syncs the directory so that the new name survives a power loss.
pub(crate) fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to).and_then(|()| sync_parent(to))
}

/// Replaces a file as a whole, and waits until it is on disk.
pub(crate) fn replace_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_added_extension("new");
    let mut file = retry_while_exhausted(|| File::create(&draft))?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename_durably(&draft, path)
}

/// As [`replace_durably`], but from the second time on it needs no new blocks. The previous version stays as the next draft.
pub(crate) fn swap_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_added_extension("new");
    let write_draft = || {
        let file = retry_while_exhausted(|| File::options().write(true).create(true).truncate(false).open(&draft))?;
        file.write_all_at(bytes, 0)?;
        file.set_len(bytes.len() as u64)?;
        file.sync_all()
    };
    write_draft()?;
    if renameat_with(CWD, &draft, CWD, path, RenameFlags::EXCHANGE).is_ok() {
        return sync_parent(path);
    }
    // The file is new, or the file system cannot exchange names.
    rename_durably(&draft, path)?;
    // Without a spare draft, the next time needs a block.
    let _ = write_draft();
    Ok(())
}

/// Removes a file if it exists, and waits until that is on disk.
pub(crate) fn remove_durably(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_parent(path)),
    }
}

/// Creates a directory and its missing parents for their owner alone, durably. An empty directory that exists is made
/// private too; one that has contents keeps its mode.
pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|it| !it.as_os_str().is_empty() && !it.exists()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    if missing.is_empty()
        && std::fs::read_dir(path)?.next().is_none()
        && let Err(why) = std::fs::set_permissions(path, Permissions::from_mode(0o700))
    {
        // A mounted volume may belong to another user.
        tracing::warn!("other users may be able to read {}: {why}", path.display());
    }
    missing.into_iter().try_for_each(sync_parent)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    retry_while_exhausted(|| File::open(parent.unwrap_or(Path::new("."))))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_ends_and_byte_order_marks_are_normalized() {
        let directory = tempfile::tempdir().unwrap();
        let text = "# caf\u{e9}\n\nuser\n";
        let path = directory.path().join("text");
        for line_end in ["\n", "\r\n", "\r"] {
            let marked = format!("\u{feff}{}", text.replace('\n', line_end));
            let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect::<Vec<u8>>();
            for saved in [marked[3..].into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                std::fs::write(&path, saved).unwrap();
                assert_eq!(read_text(&path).unwrap(), text.as_bytes());
            }
        }
        std::fs::write(&path, b"\xff\xfea").unwrap();
        assert!(read_text(&path).unwrap_err().to_string().contains("UTF-16"));
        assert_eq!(read_text(Path::new("/dev/zero")).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }
}
