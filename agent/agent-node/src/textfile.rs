//! Metrics for node_exporter's textfile collector, in the Prometheus text format.

use std::ffi::OsString;
use std::fmt;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{self, Path, PathBuf};

use agent_drive::files::{self, Durability};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use rustix::fs::{Mode, OFlags, open};

/// node_exporter runs as another user.
const MODE: u32 = 0o644;
/// The directory can belong to node_exporter's user, who could substitute a link or a FIFO.
const OPEN_FLAGS: OFlags = OFlags::NOFOLLOW
    .union(OFlags::NONBLOCK)
    .union(OFlags::CLOEXEC);
/// The file in a state directory that has the path of the metrics. The packages' `prerm` scripts
/// read it too.
const LOCATION: &str = "metrics-path";

/// The gauges of one file.
#[derive(Debug, Clone, Default)]
pub(crate) struct Textfile {
    families: Vec<Family>,
}

#[derive(Debug, Clone)]
struct Family {
    name: &'static str,
    help: &'static str,
    samples: Vec<Sample>,
}

#[derive(Debug, Clone)]
struct Sample {
    labels: Vec<(&'static str, String)>,
    value: i64,
}

impl Collector for Textfile {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for family in &self.families {
            let mut encoder =
                encoder.encode_descriptor(family.name, family.help, None, MetricType::Gauge)?;
            for Sample { labels, value } in &family.samples {
                if labels.is_empty() {
                    encoder.encode_gauge(value)?;
                } else {
                    encoder.encode_family(labels)?.encode_gauge(value)?;
                }
            }
        }
        Ok(())
    }
}

impl Textfile {
    /// Adds a sample. Samples with the same name need different label values, and can be added in
    /// any order.
    pub(crate) fn gauge(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        value: impl Into<i128>,
    ) {
        let labels = labels
            .iter()
            .map(|(label, text)| (*label, (*text).to_owned()));
        let sample = Sample {
            labels: labels.collect(),
            value: value.into().try_into().unwrap_or(i64::MAX),
        };
        match self.families.iter_mut().find(|it| it.name == name) {
            Some(family) => family.samples.push(sample),
            None => self.families.push(Family {
                name,
                help,
                samples: vec![sample],
            }),
        }
    }

    pub(crate) fn text(&self) -> String {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self.clone()));
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).expect("writing to a String cannot fail");
        text
    }

    /// Replaces `file`, whose name must end in `.prom`, atomically unless the disk is full.
    /// Everyone can read it, whatever the umask.
    ///
    /// # Errors
    /// Fails if the directory is missing or cannot be written. The file then keeps its samples.
    pub(crate) fn write(&self, file: &Path) -> io::Result<()> {
        let text = self.text();
        replace(file, &text).or_else(|error| match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                overwrite(file, &text).or(Err(error))
            }
            _ => Err(error),
        })
    }
}

fn replace(file: &Path, text: &str) -> io::Result<()> {
    let staged = files::temp_path(file);
    files::replace(&staged, MODE, text.as_bytes(), Durability::ProgramEnd)?;
    File::from(open(&staged, OFlags::RDONLY | OPEN_FLAGS, Mode::empty())?)
        .set_permissions(Permissions::from_mode(MODE))?;
    files::rename(&staged, file, Durability::ProgramEnd)
}

/// Reuses the file's blocks. The format ignores the empty lines with which it is padded.
fn overwrite(file: &Path, text: &str) -> io::Result<()> {
    let file = File::from(open(file, OFlags::WRONLY | OPEN_FLAGS, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.nlink() != 1 {
        return Err(ErrorKind::InvalidInput.into());
    }
    let length = usize::try_from(metadata.len()).map_err(io::Error::other)?;
    // Growing can fail, so it comes first.
    let growth = "\n".repeat(text.len().saturating_sub(length));
    file.write_all_at(growth.as_bytes(), metadata.len())?;
    let padding = "\n".repeat(length.saturating_sub(text.len()));
    file.write_all_at([text, &padding].concat().as_bytes(), 0)
}

/// Records the path of the metrics for an uninstall, which does not have the unit's environment.
/// Best effort: it is repeated after each write of the metrics.
pub(crate) fn record_location(state_directory: &Path, file: &Path) {
    if let Ok(file) = path::absolute(file)
        && recorded_location(state_directory).as_ref() != Some(&file)
    {
        let record = state_directory.join(LOCATION);
        let _ = files::replace(
            &record,
            0o600,
            file.as_os_str().as_bytes(),
            Durability::PowerLoss,
        );
    }
}

pub(crate) fn recorded_location(state_directory: &Path) -> Option<PathBuf> {
    let bytes = fs::read(state_directory.join(LOCATION)).ok()?;
    let file = PathBuf::from(OsString::from_vec(bytes));
    (file.extension()? == "prom").then_some(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwriting_leaves_no_old_sample_and_follows_no_link() {
        let directory = tempfile::tempdir().unwrap();
        let [file, soft, hard] = ["file", "soft", "hard"].map(|it| directory.path().join(it));
        fs::write(&file, "a 1\n").unwrap();
        overwrite(&file, "a 2\nb 1\n").unwrap();
        overwrite(&file, "a 3\n").unwrap();
        std::os::unix::fs::symlink(&file, &soft).unwrap();
        assert!(overwrite(&soft, "a 4\n").is_err());
        fs::hard_link(&file, &hard).unwrap();
        assert!(overwrite(&hard, "a 5\n").is_err());
        assert_eq!(fs::read_to_string(file).unwrap(), "a 3\n\n\n\n\n");
    }

    #[test]
    fn groups_samples_and_escapes_labels() {
        let mut metrics = Textfile::default();
        metrics.gauge("a", "First.", &[("x", "\"\\\n"), ("y", "é")], true);
        metrics.gauge("b", "Second.", &[], -2);
        metrics.gauge("a", "First.", &[("x", ""), ("y", "")], 3);
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("test.prom");
        metrics.write(&file).unwrap();
        let expected = r#"# HELP a First.
# TYPE a gauge
a{x="\"\\\n",y="é"} 1
a{x="",y=""} 3
# HELP b Second.
# TYPE b gauge
b -2
"#;
        assert_eq!(fs::read_to_string(file).unwrap(), expected);
        assert_eq!(directory.path().read_dir().unwrap().count(), 1);
    }
}
