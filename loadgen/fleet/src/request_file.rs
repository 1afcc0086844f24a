//! `requests.csv`, with one row for each request of a live run.
//!
//! 1. A collector appends a [`Row`] to a buffer, under the lock that it holds to count the request.
//! 2. Once a second, the coordinator asks each shard for its rows. The shard adds the faults that
//!    its embedded portal has logged, and formats the rows as one [`Batch`].
//! 3. The coordinator passes each batch to the [`Writer`], whose thread alone touches the disk.
//!
//! No step waits for the next one. A step that has no room drops rows, and counts them.

mod disk;
pub(crate) mod portal_faults;
pub(crate) mod row;
mod writer;

use results::run::RowCounts;
use serde::{Deserialize, Serialize};

pub(crate) use self::portal_faults::{FaultIndex, PortalFaults};
pub(crate) use self::row::RowFormatter;
pub(crate) use self::row::{Agent, CountedAs, Observations};
pub(crate) use self::writer::Writer;

/// Whole lines of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub text: String,
    pub rows: RowCounts,
}
