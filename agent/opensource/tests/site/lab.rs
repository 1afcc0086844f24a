//! A host in a directory, whose nginx and dnsmasq are scripts that take every file unless they are told not to, and its Manager.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use mock_portal::{Config, RunningServer, Server};
use portal_core::Settings;
use protocol::checkin::SiteId;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_opensource-agent");
pub(crate) const SITE: SiteId = SiteId(1);

/// Nothing that is waited for takes longer; a deadline of a test that hangs, and no measure.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// nginx as the agent asks it; it waits, and counts how often it is asked for its build, while somebody wants it to.
const NGINX: &str = r#"#!/bin/sh
here=$(dirname "$0")/../..
if [ "$1" = -V ]; then
  echo "nginx version: nginx/1.26.3 --with-stream" >&2
  [ ! -e "$here/nginx-counts" ] || echo >>"$here/nginx-counts"
  exit
fi
touch "$here/nginx-is-asked"
while [ -e "$here/nginx-waits" ]; do sleep 0.01; done
[ ! -e "$here/nginx-refuses" ] || exit 1
grep -q 'server_name _;' "$4"
"#;
const DNSMASQ: &str = r#"#!/bin/sh
if [ -e "$(dirname "$0")/../../dnsmasq-refuses" ]; then echo "dnsmasq: bad option at line 9" >&2; exit 1; fi
grep -q dhcp-range "$3"
"#;

pub(crate) struct Lab {
    pub runtime: Runtime,
    pub portal: RunningServer,
    root: tempfile::TempDir,
}

/// How a run has ended, and what it told.
#[derive(Debug)]
pub(crate) struct Run {
    pub code: i32,
    pub told: String,
}

/// A site whose network is known.
pub(crate) fn site() -> Value {
    json!({
        "name": "One", "internal_domain": "one.internal", "dhcp_range": "10.0.0.100,10.0.0.200",
        "subnet_mask": "255.255.255.0", "gateway": "10.0.0.1", "dns_forwarders": "192.0.2.53",
        "nodes": [{"name": "pve1", "ipv4_address": "10.0.0.2"}],
    })
}

impl Lab {
    /// A host that was just installed, and a Manager that knows its site.
    pub(crate) fn new() -> Self {
        let runtime = Runtime::new().unwrap();
        let config = Config::new(Settings::of_seed(1));
        let lab = Self {
            portal: runtime.block_on(Server::start(config)).unwrap(),
            runtime,
            root: tempfile::tempdir().unwrap(),
        };
        for (name, text) in [("nginx", NGINX), ("dnsmasq", DNSMASQ)] {
            lab.install(name, text);
        }
        lab.describe(|_| {});
        lab
    }

    /// Describes the site to the Manager, with a change.
    pub(crate) fn describe(&self, change: impl FnOnce(&mut Value)) {
        let mut site = site();
        change(&mut site);
        let site = serde_json::from_value(site).unwrap();
        self.portal.manager.put_site(SITE, site).unwrap();
    }

    /// What the Manager has heard last of the services of its one host.
    pub(crate) fn report(&self) -> Value {
        let view = self.portal.manager.site(SITE).unwrap();
        assert_eq!(view.agents.len(), 1);
        view.agents[0].services.clone()
    }

    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path)
    }

    pub(crate) fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    pub(crate) fn install(&self, name: &str, text: &str) {
        let program = format!("usr/sbin/{name}");
        self.write(&program, text);
        let started = fs::Permissions::from_mode(0o755);
        fs::set_permissions(self.path(&program), started).unwrap();
    }

    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap()
    }

    /// All files of the host, with what is in them.
    pub(crate) fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = BTreeMap::new();
        let mut folders = vec![self.root.path().to_owned()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                match path.is_dir() {
                    true => folders.push(path),
                    false => _ = files.insert(path.clone(), fs::read(path).unwrap()),
                }
            }
        }
        files
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(PROGRAM);
        command
            .arg("--root")
            .arg(self.root.path())
            .env("SITE_ID", "1")
            .env("MANAGER_URL", &self.portal.manager_url)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    pub(crate) fn start(&self) -> Child {
        self.command().spawn().unwrap()
    }

    pub(crate) fn run(&self) -> Run {
        self.run_with(&[])
    }

    pub(crate) fn run_with(&self, settings: &[(&str, &str)]) -> Run {
        Self::ended(self.command().envs(settings.iter().copied()))
    }

    /// A run that meets troubles.
    #[cfg(feature = "lab")]
    pub(crate) fn run_in(&self, troubles: &crate::trouble::Troubles) -> Run {
        let mut command = self.command();
        troubles.befall(&mut command);
        Self::ended(&mut command)
    }

    fn ended(command: &mut Command) -> Run {
        let output = command.output().unwrap();
        assert!(
            output.stdout.is_empty(),
            "standard output is for answers: {output:?}"
        );
        Run {
            // None of a program that was killed.
            code: output.status.code().unwrap_or(-1),
            told: String::from_utf8(output.stderr).unwrap(),
        }
    }

    /// What a command answers.
    pub(crate) fn answer(&self, words: &[&str]) -> String {
        let output = self.command().args(words).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Waits until something holds.
    pub(crate) fn until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        let begun = tokio::time::Instant::now();
        while !holds(self) {
            assert!(begun.elapsed() < PATIENCE, "{what}: not within two minutes");
            self.runtime.block_on(rest());
        }
    }
}

/// Between two looks at something.
pub(crate) async fn rest() {
    let between = tokio::time::Instant::now() + Duration::from_millis(20);
    tokio::time::sleep_until(between).await;
}
