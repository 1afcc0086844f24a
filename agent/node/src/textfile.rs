//! Metrics for node_exporter's textfile collector, in the Prometheus text format.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use agent_drive::files::{self, Durability};
use rustix::fs::{Mode, OFlags, open};

/// node_exporter runs as another user.
const MODE: u32 = 0o644;

/// The gauges of one file.
#[derive(Debug, Default)]
pub struct Textfile {
    families: Vec<(&'static str, String)>,
}

impl Textfile {
    /// Adds a sample. Samples with the same name need different label values, and can be added in any order.
    pub fn gauge(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        value: impl Into<i128>,
    ) {
        let label = |(label, text): &(&str, &str)| {
            let text = text.replace('\\', r"\\").replace('\n', r"\n");
            format!("{label}=\"{}\"", text.replace('"', "\\\""))
        };
        let labels: Vec<String> = labels.iter().map(label).collect();
        let sample = match labels.is_empty() {
            true => format!("{name} {}\n", value.into()),
            false => format!("{name}{{{}}} {}\n", labels.join(","), value.into()),
        };
        match self.families.iter_mut().find(|(known, _)| *known == name) {
            Some((_, text)) => text.push_str(&sample),
            None => {
                let text = format!("# HELP {name} {help}\n# TYPE {name} gauge\n{sample}");
                self.families.push((name, text));
            }
        }
    }

    /// Atomically replaces `file`, whose name must end in `.prom`. Everyone can read it, whatever the umask.
    ///
    /// # Errors
    /// Fails if the directory is missing or cannot be written. The file is then unchanged.
    pub fn write(&self, file: &Path) -> io::Result<()> {
        let text: String = self.families.iter().map(|(_, it)| it.as_str()).collect();
        let staged = files::temp_path(file);
        files::replace(&staged, MODE, text.as_bytes(), Durability::ProgramEnd)?;
        // The directory can belong to node_exporter's user, who could substitute a link.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        File::from(open(&staged, flags, Mode::empty())?)
            .set_permissions(Permissions::from_mode(MODE))?;
        files::rename(&staged, file, Durability::ProgramEnd)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(std::fs::read_to_string(file).unwrap(), expected);
        assert_eq!(directory.path().read_dir().unwrap().count(), 1);
    }
}
