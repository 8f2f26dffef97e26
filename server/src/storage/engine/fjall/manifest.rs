//! The manifest of a fjall 3 keyspace, which lists its tables. fjall stores a checksum of it but does not verify it.
//!
//! ```text
//! current = id:8 xxh3-128(v<id>):16 0       v<id> is the manifest; numbers little-endian
//! v<id>   = sections in the format of the crate sfa: format_version crate_version tree_type level_count filter_hash_type
//!           tables blob_files blob_gc_stats
//! tables  = levels:1 (runs:1 (tables:4 (id:8 0 xxh3-128:16 global_seqno:8) ..) ..) ..
//! ```

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;

use crate::base::cold;
use crate::storage::engine::EngineError;
use crate::storage::engine::high_water::Entry;

/// How many levels fjall has.
const LEVELS: usize = 7;
/// How many runs one level can name.
const MAX_RUNS: usize = 255;

/// The manifest of one keyspace.
pub(crate) struct Manifest {
    /// Its folder.
    pub(crate) keyspace: PathBuf,
}

impl Manifest {
    /// Verifies its checksum.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if not.
    pub(crate) fn check(&self, entry: &Entry) -> Result<(), EngineError> {
        let damaged = |what: &str| EngineError::Damaged(format!("the manifest of {} {what}", self.keyspace.display()));
        let current = match std::fs::read(self.keyspace.join("current")) {
            Ok(current) => current,
            // fjall removes a keyspace that was never finished.
            Err(why) if why.kind() == ErrorKind::NotFound && entry.written == 0 => return Ok(()),
            Err(why) if why.kind() == ErrorKind::NotFound => return Err(damaged("is gone")),
            Err(why) => return Err(why.into()),
        };
        let (id, rest) = current.split_first_chunk().ok_or_else(|| damaged("is cut short"))?;
        let (checksum, _) = rest.split_first_chunk().ok_or_else(|| damaged("is cut short"))?;
        let version = self.keyspace.join(format!("v{}", u64::from_le_bytes(*id)));
        let version = match std::fs::read(version) {
            Err(why) if why.kind() == ErrorKind::NotFound => {
                return Err(damaged("names a version that is gone"));
            }
            read => read?,
        };
        let is_intact = xxhash_rust::xxh3::xxh3_128(&version) == u128::from_le_bytes(*checksum);
        if is_intact { Ok(()) } else { Err(damaged("does not match its checksum")) }
    }

    /// Lists the table files, whatever the manifest says.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub(crate) fn tables(&self) -> Result<Vec<u64>, EngineError> {
        let mut tables = Vec::new();
        for entry in std::fs::read_dir(self.keyspace.join("tables"))? {
            tables.extend(entry?.file_name().to_str().and_then(|id| id.parse::<u64>().ok()));
        }
        cold::sort(&mut tables);
        Ok(tables)
    }

    /// Writes a manifest of these tables, each with the offset of its sequence numbers. Their levels ignore their age,
    /// which suffices for scans.
    ///
    /// # Errors
    /// If it cannot be written, or they are too many.
    pub(crate) fn write(&self, tables: &[(u64, u64)]) -> Result<(), EngineError> {
        if tables.len() > LEVELS * MAX_RUNS {
            return Err(EngineError::Damaged(format!("its {} tables are too many for a new manifest", tables.len())));
        }
        let id = 1_u64;
        let path = self.keyspace.join(format!("v{id}"));
        let written = || -> Result<(), sfa::Error> {
            let mut out = sfa::Writer::from_writer(std::io::BufWriter::new(File::create(&path)?));
            let sections: [(&str, Vec<u8>); 8] = [
                ("format_version", vec![3]),
                ("crate_version", b"3".to_vec()),
                ("tree_type", vec![0]),
                ("level_count", vec![LEVELS as u8]),
                ("filter_hash_type", vec![0]),
                ("tables", encode_levels(tables)),
                ("blob_files", vec![0; 4]),
                ("blob_gc_stats", vec![0; 4]),
            ];
            for (name, bytes) in sections {
                out.start(name)?;
                out.write_all(&bytes)?;
            }
            out.finish()
        };
        written().map_err(|why| EngineError::Failed(format!("a manifest cannot be written: {why:?}")))?;
        let checksum = xxhash_rust::xxh3::xxh3_128(&std::fs::read(&path)?);
        let current = [id.to_le_bytes().as_slice(), &checksum.to_le_bytes(), &[0]].concat();
        Ok(std::fs::write(self.keyspace.join("current"), current)?)
    }
}

/// Each table in a run of its own.
fn encode_levels(tables: &[(u64, u64)]) -> Vec<u8> {
    let mut out = vec![LEVELS as u8];
    let mut levels = tables.chunks(MAX_RUNS);
    for _ in 0..LEVELS {
        let runs = levels.next().unwrap_or_default();
        out.push(runs.len() as u8);
        for (table, offset) in runs {
            out.extend(1_u32.to_le_bytes());
            out.extend(table.to_le_bytes());
            out.push(0);
            // fjall never checks a whole table's checksum: its blocks have their own.
            out.extend(0_u128.to_le_bytes());
            out.extend(offset.to_le_bytes());
        }
    }
    out
}
