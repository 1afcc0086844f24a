//! A test fixture with a mock Manager and a host in a temporary directory. Its nginx and dnsmasq
//! are scripts that accept every file unless a marker file makes them fail.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use mock_portal::{Config, RunningServer, Server};
use portal_core::Settings;
use protocol::checkin::SiteId;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_opensource-agent");
pub(crate) const SITE: SiteId = SiteId(1);

/// The timeout that ends a hanging test. It is not a performance limit.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// A fake nginx. Marker files make it block, fail, or count the queries for its build information.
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

/// The exit code and stderr of a run.
#[derive(Debug)]
pub(crate) struct RunOutput {
    pub code: i32,
    pub stderr: String,
}

/// A site with complete network settings.
pub(crate) fn site() -> Value {
    json!({
        "name": "One", "internal_domain": "one.internal", "dhcp_range": "10.0.0.100,10.0.0.200",
        "subnet_mask": "255.255.255.0", "gateway": "10.0.0.1", "dns_forwarders": "192.0.2.53",
        "nodes": [{"name": "pve1", "ipv4_address": "10.0.0.2"}],
    })
}

impl Lab {
    /// Creates a freshly installed host, and a Manager that knows its site.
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
        lab.configure_site(|_| {});
        lab
    }

    /// Stores the default site in the Manager, after applying `change` to it.
    pub(crate) fn configure_site(&self, change: impl FnOnce(&mut Value)) {
        let mut site = site();
        change(&mut site);
        let site = serde_json::from_value(site).unwrap();
        self.portal.manager.put_site(SITE, site).unwrap();
    }

    /// The last service states that the Manager received from the only host.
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
        let path = format!("usr/sbin/{name}");
        self.write(&path, text);
        let executable = fs::Permissions::from_mode(0o755);
        fs::set_permissions(self.path(&path), executable).unwrap();
    }

    /// Installs mail programs that accept everything, and their users. postsrsd is not among them.
    pub(crate) fn install_mail(&self) {
        for binary in [
            "postfix", "dovecot", "opendkim", "doveconf", "postmap", "doveadm",
        ] {
            self.install(binary, "#!/bin/sh\n");
        }
        self.write("opt/opensource-server/mail-helper/config.json", "{}");
        // Only root can give files to other users.
        let metadata = fs::metadata(self.path("opt")).unwrap();
        let ids = |id| match metadata.uid() {
            0 => (id, id),
            uid => (uid, metadata.gid()),
        };
        let mut users = String::new();
        let mut groups = String::new();
        for (id, name) in (101..).zip(["opendkim", "vmail", "opensource-mail", "postfix"]) {
            let (uid, gid) = ids(id);
            users += &format!("{name}:x:{uid}:{gid}\n");
            groups += &format!("{name}:x:{gid}:\n");
        }
        self.write("etc/passwd", &users);
        self.write("etc/group", &groups);
    }

    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap()
    }

    /// All files of the host and their content.
    pub(crate) fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = BTreeMap::new();
        let mut directories = vec![self.root.path().to_owned()];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    directories.push(path);
                } else {
                    files.insert(path.clone(), fs::read(path).unwrap());
                }
            }
        }
        files
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(BINARY);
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

    pub(crate) fn run(&self) -> RunOutput {
        self.run_with(&[])
    }

    pub(crate) fn run_with(&self, settings: &[(&str, &str)]) -> RunOutput {
        Self::run_to_completion(self.command().envs(settings.iter().copied()))
    }

    /// Runs the agent with injected faults.
    #[cfg(feature = "lab")]
    pub(crate) fn run_with_faults(
        &self,
        faults: &crate::fault_injection::FaultInjector,
    ) -> RunOutput {
        let mut command = self.command();
        faults.apply_to(&mut command);
        Self::run_to_completion(&mut command)
    }

    fn run_to_completion(command: &mut Command) -> RunOutput {
        let output = command.output().unwrap();
        assert_no_panic(&output.stderr);
        assert!(
            output.stdout.is_empty(),
            "a run must not write to standard output: {output:?}"
        );
        RunOutput {
            // A killed process has no exit code.
            code: output.status.code().unwrap_or(-1),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }

    /// Runs a subcommand and returns its standard output.
    pub(crate) fn stdout_of(&self, args: &[&str]) -> String {
        let output = self.command().args(args).output().unwrap();
        assert_no_panic(&output.stderr);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Polls until the condition holds.
    pub(crate) fn wait_until(&self, description: &str, condition: impl Fn(&Self) -> bool) {
        let start = tokio::time::Instant::now();
        while !condition(self) {
            assert!(
                start.elapsed() < TIMEOUT,
                "{description}: timed out after two minutes"
            );
            self.runtime.block_on(poll_delay());
        }
    }
}

/// A panic in a task does not change a program's exit code.
fn assert_no_panic(stderr: &[u8]) {
    let stderr = String::from_utf8_lossy(stderr);
    assert!(!stderr.contains("panicked at"), "{stderr}");
}

/// Sleeps for one polling interval.
pub(crate) async fn poll_delay() {
    tokio::time::sleep(Duration::from_millis(20)).await;
}
