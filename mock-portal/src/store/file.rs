//! The data file: a database with a checkpoint of the portal's state and the changes made since.
//!
//! | Table | Key | Value |
//! |---|---|---|
//! | `about` | `about` | metadata in JSON: program, schema version, release key, start count |
//! | `memory` | `sequence`, `shared`, `shard-000` … | a [`Snapshot`] in JSON |
//! | `changes` | the last sequence number of the batch | concatenated JSON values of [`Changes`] |
//!
//! The file is read once at startup. After that, only the writer thread uses it.

use std::fmt;
use std::fs::{self, File, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};

use portal_core::{Changes, Portal, ShardCountMismatch, Snapshot};
use protocol::id::KeyId;
use protocol::sign::SigningKey;
use redb::{
    Database, DatabaseError, ReadOnlyDatabase, ReadableDatabase, ReadableTable as _,
    TableDefinition,
};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::keys;

/// The version of the table layout and the stored types. Files with a higher version are rejected.
/// A change that raises the version must keep older files readable.
pub const SCHEMA: u32 = 1;

const METADATA_TABLE: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("about");
const SNAPSHOT_TABLE: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("memory");
const CHANGES_TABLE: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("changes");

/// The reason why a data file cannot be used. Each message suggests a fix.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    /// The file cannot be created or read.
    #[error("{} cannot be opened: {error}; choose a file in a writable directory", path.display())]
    Io { path: PathBuf, error: io::Error },
    /// Another portal has locked the file.
    #[error("{} is in use by another portal; stop it, or choose another file", path.display())]
    InUse { path: PathBuf },
    /// The file does not belong to `mock-portal`.
    #[error("{} is not a mock-portal data file: {why}; it was not changed, choose another file", path.display())]
    Foreign { path: PathBuf, why: String },
    /// A newer version wrote the file.
    #[error(
        "{} was written by a newer mock-portal: its schema is {schema}, but this version reads up to {SCHEMA}; use that version, or name another file",
        path.display()
    )]
    Newer { path: PathBuf, schema: u32 },
    /// The file's release key differs from the one that was given explicitly.
    #[error(
        "{} uses release key {kept}, but {named} was given; omit --release-key, or choose another file",
        path.display()
    )]
    OtherReleaseKey {
        path: PathBuf,
        /// The key in the file.
        kept: KeyId,
        /// The key that was given.
        named: KeyId,
    },
    /// The file is corrupt.
    #[error("{} is damaged: {why}; keep it for inspection and choose another file", path.display())]
    Damaged { path: PathBuf, why: String },
    #[error("{} cannot be written: {error}; free some space, or check the disk", path.display())]
    Write {
        path: PathBuf,
        error: Box<redb::Error>,
    },
    /// The writer thread could not be started.
    #[error("cannot start the data file's thread: {0}")]
    Thread(io::Error),
}

/// The metadata of a data file. It contains the release key and must not be printed.
#[derive(Serialize, Deserialize)]
pub(super) struct Metadata {
    program: String,
    schema: u32,
    release_key: String,
    /// The number of starts with this file, including the current one.
    pub(super) starts: u64,
}

/// The part of [`Metadata`] that is checked before the rest is parsed.
#[derive(Deserialize)]
struct MetadataHeader {
    program: String,
    schema: u32,
}

impl Metadata {
    pub(super) fn new(release_key: &SigningKey) -> Self {
        Self {
            program: PROGRAM.to_owned(),
            schema: SCHEMA,
            release_key: keys::write(release_key).to_string(),
            starts: 1,
        }
    }

    pub(super) fn with_next_start(self) -> Self {
        Self {
            starts: self.starts + 1,
            ..self
        }
    }

    pub(super) fn release_key(&self, path: &Path) -> Result<SigningKey, DataError> {
        keys::read(&self.release_key)
            .map_err(|error| damaged(path, format!("its release key: {error}")))
    }
}

const PROGRAM: &str = "mock-portal";
/// The first bytes of every redb file.
const MAGIC: &[u8] = b"redb\x1a\x0a\xa9\x0d\x0a";

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sizes {
    /// The size of the checkpoint.
    pub(super) snapshot_bytes: u64,
    /// The size of the changes since the checkpoint.
    pub(super) changes_bytes: u64,
}

/// A data file, open and locked.
pub(super) struct DataFile {
    path: PathBuf,
    database: Database,
}

impl DataFile {
    /// Opens or creates the file with mode 0600, because it contains plaintext secrets. A rejected
    /// file is not modified.
    pub(super) fn open(path: &Path) -> Result<Self, DataError> {
        let io = |error| io_error(path, error);
        match fs::metadata(path) {
            Ok(metadata) if !metadata.is_file() => {
                return Err(foreign(path, "it is not a regular file"));
            }
            Ok(metadata) if metadata.len() == 0 => {}
            Ok(_) => validate(path)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => create(path)?,
            Err(error) => return Err(io(error)),
        }
        fs::set_permissions(path, Permissions::from_mode(0o600)).map_err(io)?;
        let opened = catch_corruption(path, || {
            let mut database = Database::create(path).map_err(|error| open_error(path, error))?;
            // Opening verifies no checksums, and a later write would panic at a damaged page.
            database
                .check_integrity()
                .map_err(|error| open_error(path, error))?;
            Ok(database)
        });
        Ok(Self {
            path: path.to_owned(),
            database: opened?,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the metadata, or `None` if the file is new.
    pub(super) fn metadata(&self) -> Result<Option<Metadata>, DataError> {
        catch_corruption(&self.path, || read_metadata(&self.path, &self.database))
    }

    pub(super) fn set_metadata(&mut self, metadata: &Metadata) -> Result<(), DataError> {
        let json = Zeroizing::new(
            serde_json::to_vec(metadata).expect("strings and numbers serialize to JSON"),
        );
        self.write_transaction(|transaction| {
            let mut table = transaction.open_table(METADATA_TABLE)?;
            table.insert("about", json.as_slice())?;
            Ok(())
        })
    }

    /// Restores the checkpoint and the later changes into a new portal.
    pub(super) fn load(&self, portal: &Portal) -> Result<Sizes, DataError> {
        catch_corruption(&self.path, || self.read_all(portal))
    }

    fn read_all(&self, portal: &Portal) -> Result<Sizes, DataError> {
        let mut sizes = Sizes::default();
        let transaction = self
            .database
            .begin_read()
            .map_err(|error| self.damaged(error))?;
        match transaction.open_table(SNAPSHOT_TABLE) {
            Ok(snapshot_table) => {
                let snapshot = self.snapshot(&snapshot_table, &mut sizes.snapshot_bytes)?;
                portal
                    .load_snapshot(snapshot)
                    .map_err(|error: ShardCountMismatch| self.damaged(error))?;
            }
            Err(redb::TableError::TableDoesNotExist(_)) => {}
            Err(error) => return Err(self.damaged(error)),
        }
        match transaction.open_table(CHANGES_TABLE) {
            Ok(changes) => {
                for entry in changes.iter().map_err(|error| self.damaged(error))? {
                    let (_, bytes) = entry.map_err(|error| self.damaged(error))?;
                    sizes.changes_bytes += bytes.value().len() as u64;
                    self.replay(bytes.value(), portal)?;
                }
            }
            Err(redb::TableError::TableDoesNotExist(_)) => {}
            Err(error) => return Err(self.damaged(error)),
        }
        Ok(sizes)
    }

    fn replay(&self, bytes: &[u8], portal: &Portal) -> Result<(), DataError> {
        for changes in serde_json::Deserializer::from_slice(bytes).into_iter::<Changes>() {
            let changes = changes.map_err(|error| self.damaged(error))?;
            let expected = portal.sequence() + 1;
            if changes.sequence != expected {
                let actual = changes.sequence;
                return Err(self.damaged(format!("found changes {actual}, expected {expected}")));
            }
            portal.restore(&changes);
        }
        Ok(())
    }

    fn snapshot(
        &self,
        snapshot_table: &impl redb::ReadableTable<&'static str, &'static [u8]>,
        bytes: &mut u64,
    ) -> Result<Snapshot, DataError> {
        let get = |name: &str| {
            snapshot_table
                .get(name)
                .map_err(|error| self.damaged(error))
        };
        let mut shards = Vec::new();
        while let Some(shard) = get(&shard_name(shards.len()))? {
            *bytes += shard.value().len() as u64;
            shards.push(self.read(shard.value())?);
        }
        let get_required = |name: &str| {
            get(name)?.ok_or_else(|| self.damaged(format!("its checkpoint has no {name}")))
        };
        Ok(Snapshot {
            sequence: self.read(get_required("sequence")?.value())?,
            shards,
            shared: self.read(get_required("shared")?.value())?,
        })
    }

    fn read<T: serde::de::DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, DataError> {
        serde_json::from_slice(bytes).map_err(|error| self.damaged(error))
    }

    /// Appends a batch of encoded changes. They are durable when this returns.
    pub(super) fn append(&mut self, last_sequence: u64, bytes: &[u8]) -> Result<(), DataError> {
        self.write_transaction(|transaction| {
            let mut changes = transaction.open_table(CHANGES_TABLE)?;
            changes.insert(last_sequence, bytes)?;
            Ok(())
        })
    }

    /// Durably replaces all stored changes with a checkpoint. Returns its size in bytes.
    pub(super) fn checkpoint(&mut self, snapshot: &Snapshot) -> Result<u64, DataError> {
        let mut bytes = 0;
        self.write_transaction(|transaction| {
            let mut snapshot_table = transaction.open_table(SNAPSHOT_TABLE)?;
            snapshot_table.insert("sequence", to_json(&snapshot.sequence).as_slice())?;
            snapshot_table.insert("shared", to_json(&snapshot.shared).as_slice())?;
            for (number, shard) in snapshot.shards.iter().enumerate() {
                let json = to_json(shard);
                bytes += json.len() as u64;
                snapshot_table.insert(shard_name(number).as_str(), json.as_slice())?;
            }
            drop(snapshot_table);
            transaction.delete_table(CHANGES_TABLE)?;
            Ok(())
        })?;
        Ok(bytes)
    }

    fn write_transaction(
        &self,
        write: impl FnOnce(&redb::WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<(), DataError> {
        let run = || {
            let transaction = self.database.begin_write()?;
            write(&transaction)?;
            transaction.commit()?;
            Ok(())
        };
        run().map_err(|error: redb::Error| DataError::Write {
            path: self.path.clone(),
            error: Box::new(error),
        })
    }

    fn damaged(&self, reason: impl ToString) -> DataError {
        damaged(&self.path, reason)
    }
}

/// Creates an empty database atomically, so that a killed process leaves no partial file.
fn create(path: &Path) -> Result<(), DataError> {
    let io = |error| io_error(path, error);
    let directory = match path.parent() {
        Some(directory) if !directory.as_os_str().is_empty() => directory,
        Some(_) | None => Path::new("."),
    };
    let temp_file = tempfile::Builder::new()
        .prefix(".mock-portal-")
        .tempfile_in(directory)
        .map_err(io)?;
    drop(Database::create(temp_file.path()).map_err(|error| open_error(path, error))?);
    match temp_file.persist_noclobber(path) {
        Ok(_) => File::open(directory)
            .and_then(|directory| directory.sync_all())
            .map_err(io),
        // Another portal created the file first.
        Err(error) if error.error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(io(error.error)),
    }
}

/// Checks without writing that the file belongs to this program and is fully readable. A file that
/// was not closed cleanly needs a repair first, so it is not checked here.
fn validate(path: &Path) -> Result<(), DataError> {
    let io = |error| io_error(path, error);

    let mut prefix = Vec::new();
    let file = File::open(path).map_err(io)?;
    file.take(MAGIC.len() as u64)
        .read_to_end(&mut prefix)
        .map_err(io)?;
    if !MAGIC.starts_with(&prefix) {
        return Err(foreign(path, "it is not a database"));
    }
    if prefix.len() < MAGIC.len() {
        return Err(damaged(path, "it is truncated"));
    }

    catch_corruption(path, || {
        let database = match ReadOnlyDatabase::open(path) {
            Ok(database) => database,
            Err(DatabaseError::RepairAborted) => return Ok(()),
            Err(error) => return Err(open_error(path, error)),
        };
        read_metadata(path, &database)?;

        let transaction = database
            .begin_read()
            .map_err(|error| damaged(path, error))?;
        if let Ok(snapshot_table) = transaction.open_table(SNAPSHOT_TABLE) {
            for entry in snapshot_table
                .iter()
                .map_err(|error| damaged(path, error))?
            {
                entry.map_err(|error| damaged(path, error))?;
            }
        }
        if let Ok(changes) = transaction.open_table(CHANGES_TABLE) {
            for entry in changes.iter().map_err(|error| damaged(path, error))? {
                entry.map_err(|error| damaged(path, error))?;
            }
        }
        Ok(())
    })
}

fn read_metadata(
    path: &Path,
    database: &impl ReadableDatabase,
) -> Result<Option<Metadata>, DataError> {
    let damaged = |error: &dyn fmt::Display| damaged(path, error);
    let foreign = |reason: &str| foreign(path, reason);
    let transaction = database.begin_read().map_err(|error| damaged(&error))?;
    let table = match transaction.open_table(METADATA_TABLE) {
        Ok(table) => table,
        Err(redb::TableError::TableDoesNotExist(_)) => {
            let mut tables = transaction.list_tables().map_err(|error| damaged(&error))?;
            return match tables.next() {
                None => Ok(None),
                Some(_) => Err(foreign("it is another application's database")),
            };
        }
        Err(error) => return Err(foreign(&error.to_string())),
    };
    let Some(metadata) = table.get("about").map_err(|error| damaged(&error))? else {
        return Err(foreign("it has no application marker"));
    };
    let header: MetadataHeader = serde_json::from_slice(metadata.value())
        .map_err(|_| foreign("it has no application marker"))?;
    if header.program != PROGRAM {
        return Err(foreign(&format!("it belongs to {:?}", header.program)));
    }
    if header.schema > SCHEMA {
        return Err(DataError::Newer {
            path: path.to_owned(),
            schema: header.schema,
        });
    }
    let metadata = serde_json::from_slice(metadata.value()).map_err(|error| damaged(&error))?;
    Ok(Some(metadata))
}

/// Converts a panic into [`DataError::Damaged`]. redb trusts the file's contents and can reach
/// `unreachable!` on a corrupt file.
fn catch_corruption<T>(
    path: &Path,
    read: impl FnOnce() -> Result<T, DataError>,
) -> Result<T, DataError> {
    let hook = panic::take_hook();
    panic::set_hook(Box::new(|_| {}));
    let result = panic::catch_unwind(AssertUnwindSafe(read));
    panic::set_hook(hook);
    result.unwrap_or_else(|payload| {
        let reason = payload.downcast_ref::<String>().map(String::as_str);
        let reason = reason.or_else(|| payload.downcast_ref::<&str>().copied());
        Err(damaged(path, reason.unwrap_or("it cannot be read")))
    })
}

/// Classifies an error from opening the database.
fn open_error(path: &Path, error: DatabaseError) -> DataError {
    match error {
        DatabaseError::DatabaseAlreadyOpen | DatabaseError::LockProtocolMismatch => {
            DataError::InUse {
                path: path.to_owned(),
            }
        }
        DatabaseError::Storage(redb::StorageError::Io(error))
            if error.kind() == io::ErrorKind::UnexpectedEof =>
        {
            damaged(path, "it is truncated")
        }
        DatabaseError::Storage(redb::StorageError::Io(error)) => io_error(path, error),
        error => damaged(path, error),
    }
}

fn io_error(path: &Path, error: io::Error) -> DataError {
    DataError::Io {
        path: path.to_owned(),
        error,
    }
}

fn damaged(path: &Path, reason: impl ToString) -> DataError {
    DataError::Damaged {
        path: path.to_owned(),
        why: reason.to_string(),
    }
}

fn foreign(path: &Path, reason: &str) -> DataError {
    DataError::Foreign {
        path: path.to_owned(),
        why: reason.to_owned(),
    }
}

/// Encodes changes in their stored form.
pub(super) fn encode(changes: &Changes) -> Vec<u8> {
    to_json(changes)
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value)
        .expect("portal state contains only strings, numbers and maps with string keys")
}

fn shard_name(number: usize) -> String {
    format!("shard-{number:03}")
}
