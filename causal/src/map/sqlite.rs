//! [`Sqlite`], a storage in a table of SQLite.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::time::Duration;
use std::path::Path;

use rusqlite::{Connection, OptionalExtension as _};

use crate::map::{Error, Record, Storage, StorageError};

/// A [`Storage`] in one table of an SQLite database.
///
/// It owns its connection, or shares it as `&Connection` or `Rc<Connection>` with the app and with other maps. Within a transaction
/// of the app, the map's writes are part of that. So the app can change its own tables together with the map.
#[derive(Debug)]
pub struct Sqlite<C = Connection> {
    connection: C,
    select: String,
    scan: String,
    replace: String,
    delete: String,
    /// Whether the map's transaction is a savepoint in one of the app.
    is_nested: bool,
}

fn failed(why: rusqlite::Error) -> Error {
    Error::Storage(why.into())
}

impl Sqlite {
    /// Opens or creates a database, and keeps the map in its table `replicated_map`. A write waits up to 30 seconds for another
    /// process. All else is as the database has it: by default, a write is on disk when it returns.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        let connection = Connection::open(path).map_err(failed)?;
        connection.busy_timeout(Duration::from_secs(30)).map_err(failed)?;
        Self::new(connection, "replicated_map")
    }
}

impl<C: Borrow<Connection>> Sqlite<C> {
    /// Keeps the map in a table of the app's database, which it creates if necessary.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn new(connection: C, table: &str) -> Result<Self, Error> {
        let table = format!("\"{}\"", table.replace('"', "\"\""));
        let create =
            format!("CREATE TABLE IF NOT EXISTS {table} (id BLOB PRIMARY KEY, record BLOB NOT NULL) WITHOUT ROWID");
        connection.borrow().execute_batch(&create).map_err(failed)?;
        Ok(Self {
            connection,
            select: format!("SELECT record FROM {table} WHERE id = ?1"),
            scan: format!("SELECT id, record FROM {table} WHERE id >= ?1 AND id < ?2 ORDER BY id"),
            replace: format!("REPLACE INTO {table} VALUES (?1, ?2)"),
            delete: format!("DELETE FROM {table} WHERE id = ?1"),
            is_nested: false,
        })
    }

    /// Returns the connection.
    pub fn connection(&self) -> &Connection {
        self.connection.borrow()
    }

    fn run(&self, statement: &str, parameters: impl rusqlite::Params) -> Result<(), StorageError> {
        self.connection().prepare_cached(statement)?.execute(parameters)?;
        Ok(())
    }
}

impl<C: Borrow<Connection>> Storage for Sqlite<C> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        Ok(self.connection().prepare_cached(&self.select)?.query_row([key], |row| row.get(0)).optional()?)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>, StorageError> {
        let mut statement = self.connection().prepare_cached(&self.scan)?;
        let records = statement.query_map([from, to], |row| row.try_into())?;
        Ok(records.take(limit).collect::<Result<_, _>>()?)
    }

    fn begin(&mut self) -> Result<(), StorageError> {
        self.is_nested = !self.connection().is_autocommit();
        // A transaction that took the lock only at its first write could fail there without waiting.
        self.run(if self.is_nested { "SAVEPOINT causal_write" } else { "BEGIN IMMEDIATE" }, [])
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StorageError> {
        // SQLite ends a transaction after some errors, also those of the app's statements. This write would be committed alone.
        if self.connection().is_autocommit() {
            return Err("SQLite has rolled back the transaction".into());
        }
        match value {
            Some(value) => self.run(&self.replace, [key, value]),
            None => self.run(&self.delete, [key]),
        }
    }

    fn commit(&mut self) -> Result<(), StorageError> {
        self.run(if self.is_nested { "RELEASE causal_write" } else { "COMMIT" }, [])
    }

    fn rollback(&mut self) {
        let statements = if self.is_nested { "ROLLBACK TO causal_write; RELEASE causal_write" } else { "ROLLBACK" };
        // It fails if SQLite has rolled back by itself.
        _ = self.connection().execute_batch(statements);
    }

    fn snapshot(&self, reads: &mut dyn FnMut()) -> Result<(), StorageError> {
        if !self.connection().is_autocommit() {
            reads();
            return Ok(());
        }
        let transaction = self.connection().unchecked_transaction()?;
        reads();
        Ok(transaction.finish()?)
    }
}
