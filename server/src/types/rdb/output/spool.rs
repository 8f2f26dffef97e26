//! The items of one key, in memory while they are few and in an unnamed file beyond that. RDB gives their number before the items.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use replica::ByteString;
use serde::{Deserialize, Serialize};

const MEMORY_BYTES: usize = if cfg!(test) { 1 << 10 } else { 1 << 20 };

/// A member, field, element or entry, or a note of a stream.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Element {
    pub(crate) name: ByteString,
    pub(crate) value: ByteString,
    pub(crate) expires_ms: Option<u64>,
}

pub(crate) struct Spool {
    folder: PathBuf,
    file: Option<File>,
    file_bytes: u64,
    /// The elements that follow those in the file.
    tail: Vec<u8>,
    pub(crate) count: u64,
    pub(super) earliest_expiry_ms: Option<u64>,
}

impl Spool {
    pub(crate) fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            file: None,
            file_bytes: 0,
            tail: Vec::new(),
            count: 0,
            earliest_expiry_ms: None,
        }
    }

    pub(crate) fn push(&mut self, element: &Element) -> io::Result<()> {
        self.count += 1;
        self.earliest_expiry_ms = self.earliest_expiry_ms.into_iter().chain(element.expires_ms).min();
        let encoded = postcard::to_vec(element).map_err(io::Error::other)?;
        self.tail.extend((encoded.len() as u64).to_le_bytes());
        self.tail.extend(encoded);
        if self.tail.len() > MEMORY_BYTES {
            let mut file = self.file.take().map_or_else(|| tempfile::tempfile_in(&self.folder), Ok)?;
            file.write_all(&self.tail)?;
            self.file = Some(file);
            self.file_bytes += std::mem::take(&mut self.tail).len() as u64;
        }
        Ok(())
    }

    /// Visits `count` elements from an offset on, each with its own offset. Nothing may be pushed afterwards.
    pub(crate) fn visit(
        &self,
        mut offset: u64,
        count: u64,
        visit: &mut dyn FnMut(u64, Element) -> io::Result<()>,
    ) -> io::Result<()> {
        let tail = &self.tail[offset.saturating_sub(self.file_bytes) as usize..];
        let mut reader: Box<dyn Read> = Box::new(tail);
        if let Some(mut file) = self.file.as_ref() {
            file.seek(SeekFrom::Start(offset))?;
            reader = Box::new(BufReader::new(file).chain(tail));
        }
        for _ in 0..count {
            let mut length = [0; 8];
            reader.read_exact(&mut length)?;
            let mut encoded = vec![0; u64::from_le_bytes(length) as usize];
            reader.read_exact(&mut encoded)?;
            visit(offset, postcard::from_bytes(&encoded).map_err(io::Error::other)?)?;
            offset += (length.len() + encoded.len()) as u64;
        }
        Ok(())
    }
}
