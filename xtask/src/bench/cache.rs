//! Cache of benchmark results: one file per measurement, in a directory per commit and machine.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::measurements::Measurement;
use super::report::{MeasurementResult, Samples};
use crate::project::Project;
use crate::report::Provenance;

/// The cached results for one commit on this machine.
#[derive(Debug)]
pub(super) struct ResultCache(PathBuf);

impl ResultCache {
    /// Opens the cache directory, creating it if necessary.
    pub(super) fn open(project: &Project, provenance: &Provenance) -> Result<Self> {
        let commit_dir = project
            .target
            .join("xtask/measured")
            .join(&provenance.commit);
        let dir = commit_dir.join(provenance.machine.replace('/', " "));
        fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
        Ok(Self(dir))
    }

    fn path(&self, measurement: &Measurement) -> PathBuf {
        self.0.join(format!("{}.json", measurement.name))
    }

    /// Returns the cached result, or `None` if it is missing or unreadable.
    pub(super) fn read<'a>(&self, measurement: &'a Measurement) -> Option<MeasurementResult<'a>> {
        let text = fs::read(self.path(measurement)).ok()?;
        let runs = serde_json::from_slice(&text).ok()?;
        eprintln!("xtask: using the cached result of {}", measurement.name);
        Some(MeasurementResult::new(measurement, Samples { runs }))
    }

    /// Stores a result. Failed measurements are not stored, so the next run retries them.
    pub(super) fn write(&self, result: &MeasurementResult<'_>) -> Result<()> {
        let path = self.path(result.measurement);
        let Ok(Samples { runs }) = &result.samples else {
            return Ok(());
        };
        fs::write(&path, serde_json::to_vec(runs)?)
            .with_context(|| format!("write {}", path.display()))
    }
}
