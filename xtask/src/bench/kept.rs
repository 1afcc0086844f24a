//! What was measured already: a file for each measurement, in a folder of its commit and its machine.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::figures::Measurement;
use super::page::{Made, Measured};
use crate::page::Origin;
use crate::project::Project;

/// What was measured at a commit on this machine.
#[derive(Debug)]
pub(super) struct Kept(PathBuf);

impl Kept {
    /// Opens its folder, or makes it.
    ///
    /// # Errors
    /// When it cannot be made.
    pub(super) fn of(project: &Project, origin: &Origin) -> Result<Self> {
        let of_commit = project.target.join("xtask/measured").join(&origin.commit);
        let folder = of_commit.join(origin.machine.replace('/', " "));
        fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
        Ok(Self(folder))
    }

    fn path(&self, measurement: &Measurement) -> PathBuf {
        self.0.join(format!("{}.json", measurement.name))
    }

    /// A measurement that was made. What is no such thing is measured again.
    pub(super) fn read<'a>(&self, measurement: &'a Measurement) -> Option<Measured<'a>> {
        let text = fs::read(self.path(measurement)).ok()?;
        let runs = serde_json::from_slice(&text).ok()?;
        eprintln!("xtask: {} was measured already", measurement.name);
        Some(Measured::of(measurement, Made { runs }))
    }

    /// Keeps a measurement; one that is missing is tried again.
    ///
    /// # Errors
    /// When it cannot be written.
    pub(super) fn write(&self, measured: &Measured<'_>) -> Result<()> {
        let path = self.path(measured.measurement);
        let Ok(Made { runs }) = &measured.made else {
            return Ok(());
        };
        fs::write(&path, serde_json::to_vec(runs)?)
            .with_context(|| format!("write {}", path.display()))
    }
}
