//! The settings that k3s gets from its systemd unit: flags, and environment variables.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;

use agent_drive::files::Root;

use super::flags::{VARIABLES, parse_arguments};
use super::settings::{Settings, Source, UnreadableFile};
use crate::environment_file;
use crate::host::systemd::Launch;

const CONFIG_VARIABLE: &str = "K3S_CONFIG_FILE";

/// The value of each variable, and where it is set.
type Environment = BTreeMap<String, (String, Source)>;

#[derive(Clone, Default)]
pub(in crate::host) struct UnitSettings {
    flags: Vec<(String, String)>,
    environment: Environment,
    unreadable: Vec<UnreadableFile>,
}

impl UnitSettings {
    pub(in crate::host) fn read(root: &Root, launch: &Launch) -> Self {
        let mut unit = Self::default();
        let assignments = launch.environment.iter();
        for (name, value) in assignments.filter_map(|it| it.split_once('=')) {
            unit.set_variable(name, value, None);
        }
        for (pattern, may_be_missing) in &launch.environment_files {
            unit.read_environment_files(root, pattern, *may_be_missing);
        }

        let words = launch.command_line.iter();
        let words = words.flat_map(|word| expand(word, &unit.environment));
        let words: Vec<_> = words.skip_while(|word| word != "server").skip(1).collect();
        unit.flags = parse_arguments(&words);
        unit
    }

    fn read_environment_files(&mut self, root: &Root, pattern: &str, may_be_missing: bool) {
        let pattern = root.path(pattern);
        let matches = glob::glob(&pattern.to_string_lossy()).into_iter().flatten();
        let mut paths: Vec<_> = matches.flatten().collect();
        if paths.is_empty() {
            paths.push(pattern);
        }
        for path in paths {
            match fs::read(&path) {
                Ok(content) => {
                    for (name, value) in environment_file::parse(&content) {
                        self.set_variable(&name, &value, Some(path.display().to_string()));
                    }
                }
                Err(error) if may_be_missing && error.kind() == ErrorKind::NotFound => {}
                Err(error) => self.unreadable.push(UnreadableFile::new(&path, &error)),
            }
        }
    }

    fn set_variable(&mut self, name: &str, value: &str, file: Option<String>) {
        let source = Source::Variable {
            name: name.to_owned(),
            file,
        };
        self.environment
            .insert(name.to_owned(), (value.to_owned(), source));
    }

    pub(in crate::host) fn variable(&self, name: &str) -> Option<&str> {
        self.environment.get(name).map(|(value, _)| value.as_str())
    }

    /// The file that k3s reads in place of its `config.yaml`, and what says so.
    pub(in crate::host) fn config_file(&self) -> Option<(String, Source)> {
        let variable = self.environment.get(CONFIG_VARIABLE).cloned();
        variable.filter(|(path, _)| !path.is_empty()).or_else(|| {
            let (_, path) = self.flags.iter().find(|(flag, _)| flag == "config")?;
            Some((path.clone(), Source::CommandLine))
        })
    }

    /// The command line alone.
    pub(in crate::host) fn flags(&self) -> Settings {
        let mut settings = Settings::default();
        settings.add_flags(&self.flags);
        settings
    }

    /// Flags override the files' settings, and variables only fill their gaps.
    pub(in crate::host) fn apply_to(&self, mut settings: Settings) -> Settings {
        settings.add_flags(&self.flags);
        for (name, flag) in VARIABLES {
            if let Some((value, source)) = self.environment.get(name) {
                settings.add_variable(flag, value, source);
            }
        }
        settings.unreadable.extend(self.unreadable.iter().cloned());
        settings
    }
}

/// Replaces variables as systemd does: `$NAME` as a whole word becomes any number of words, and
/// `${NAME}` stays within its word.
fn expand(word: &str, environment: &Environment) -> Vec<String> {
    let value_of = |name: &str| environment.get(name).map_or("", |(value, _)| value);
    if let Some(name) = word.strip_prefix('$')
        && !name.starts_with(['{', '$'])
    {
        let value = value_of(name);
        return shlex::split(value).unwrap_or_else(|| vec![value.to_owned()]);
    }

    let mut expanded = String::new();
    let mut rest = word;
    while let Some((before, after)) = rest.split_once('$') {
        expanded.push_str(before);
        match after.strip_prefix('{').and_then(|it| it.split_once('}')) {
            Some((name, after)) => {
                expanded.push_str(value_of(name));
                rest = after;
            }
            None => {
                expanded.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
            }
        }
    }
    vec![expanded + rest]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(root: &Root, line: &str, variables: &[&str], files: &[(&str, bool)]) -> UnitSettings {
        let launch = Launch {
            command_line: line.split(' ').map(str::to_owned).collect(),
            environment: variables.iter().map(|it| (*it).to_owned()).collect(),
            environment_files: files.iter().map(|(a, b)| ((*a).to_owned(), *b)).collect(),
        };
        UnitSettings::read(root, &launch)
    }

    #[test]
    fn flags_override_files_and_files_override_variables() {
        let directory = tempfile::tempdir().unwrap();
        let root = Root::new(directory.path());
        let file = "# K3S_DATA_DIR=/no\nK3S_URL='https://file'\nMORE=--disable 'a b' --debug\n";
        fs::write(root.path("k3s.env"), file).unwrap();
        let variables = [
            "K3S_URL=https://unit",
            "K3S_TOKEN=env",
            "K3S_NODE_NAME=env",
            "N=1",
        ];
        let line = "k3s server $MORE $UNSET --node-name=n-${N}$$${UNSET}";
        let unit = unit(&root, line, &variables, &[("/*.env", false), ("/no", true)]);

        let files = "token: file\nnode-name: file\ndisable: c\nserver: []";
        let settings = unit.apply_to(Settings::of_text(files));
        let values = ["token", "node-name", "server", "data-dir"].map(|key| settings.text(key));
        assert_eq!(
            values.each_ref().map(Option::as_deref),
            [Some("file"), Some("n-1$"), Some("https://file"), None]
        );
        assert_eq!(settings.list("disable"), ["c", "a b"]);
        assert!(settings.is_on("debug") && settings.unreadable.is_empty());
        let source = settings.source("server").unwrap().to_string();
        assert!(source.contains("K3S_URL") && source.ends_with("k3s.env"));

        let emptied = unit.apply_to(Settings::of_text("server:"));
        assert_eq!(emptied.text("server"), None);
    }

    #[test]
    fn only_the_server_command_has_flags_and_a_required_file_must_exist() {
        let root = Root::new("/absent");
        let shell = unit(&root, "/bin/sh -c /opt/k3s", &[], &[("/env", false)]);
        assert!(shell.config_file().is_none());
        assert_eq!(shell.apply_to(Settings::default()).unreadable.len(), 1);

        let line = "k3s server -c /a.yaml";
        assert_eq!(
            unit(&root, line, &[], &[]).config_file().unwrap().0,
            "/a.yaml"
        );
        let both = unit(&root, line, &["K3S_CONFIG_FILE=/b.yaml"], &[]);
        assert_eq!(both.config_file().unwrap().0, "/b.yaml");
    }
}
