//! A node with systemd that is a container, made of Debian's packages alone: for tests of programs that systemd starts.
//!
//! The machine that runs the test is at [`Container::gateway`], and is named `lab.test`.

use std::path::Path;
use std::process::{Command, Output};

use testcontainers::core::{CgroupnsMode, ExecCommand, Host, Mount};
use testcontainers::runners::SyncRunner as _;
use testcontainers::{ContainerRequest, GenericImage, ImageExt as _};

/// A container; it goes with the test.
pub(crate) struct Container {
    pub(crate) id: String,
    running: testcontainers::Container<GenericImage>,
}

pub(crate) fn docker(words: &[&str]) -> Output {
    let output = Command::new("docker").args(words).output();
    output.expect("containers need docker: install docker.io")
}

/// What docker answers.
pub(crate) fn told(words: &[&str]) -> String {
    let output = docker(words);
    assert!(output.status.success(), "docker {words:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// The image of a node; made first, where it is not there. `project` is the folder of a crate two levels below the root.
pub(crate) fn image(project: &str, about: &[&str]) -> String {
    let script = Path::new(project).join("../../e2e/container/image.sh");
    let image = Command::new("sh").arg(script).args(about).output().unwrap();
    assert!(image.status.success(), "no image: {image:?}");
    String::from_utf8(image.stdout).unwrap().trim().to_owned()
}

/// The program that is given away is static, so this one is, too: a container has other libraries than this machine.
pub(crate) fn is_static(program: &'static str) -> &'static str {
    let linked = Command::new("ldd").arg(program).output().unwrap();
    let linked = [linked.stdout, linked.stderr].concat();
    let is_static = String::from_utf8_lossy(&linked).contains("statically linked");
    assert!(
        is_static,
        "{program} is not static; `cargo xtask test real-node` builds one that is"
    );
    program
}

impl Container {
    /// Starts a container. systemd needs a moment more to come up.
    pub(crate) fn start(
        image: &str,
        configure: impl FnOnce(ContainerRequest<GenericImage>) -> ContainerRequest<GenericImage>,
    ) -> Self {
        let (name, tag) = image.split_once(':').unwrap();
        let mut request = GenericImage::new(name, tag)
            .with_host("lab.test", Host::HostGateway)
            .with_cap_add("SYS_ADMIN")
            .with_cgroupns_mode(CgroupnsMode::Private);
        for directory in ["/run", "/run/lock", "/tmp"] {
            request = request.with_mount(Mount::tmpfs_mount(directory));
        }
        let running = configure(request).start().unwrap();
        Self {
            id: running.id().to_owned(),
            running,
        }
    }

    /// Enables an NSS module that crashes a static glibc.
    pub(crate) fn enable_myhostname(&self) {
        let script = "ls /usr/lib/*/libnss_myhostname.so.2 && sed -i 's/^hosts:.*/hosts: myhostname files dns/' /etc/nsswitch.conf";
        self.exec(&["sh", "-c", script]);
    }

    /// Where its machine is.
    pub(crate) fn gateway(&self) -> std::net::IpAddr {
        let gateway = "{{.NetworkSettings.Gateway}}";
        told(&["inspect", "--format", gateway, &self.id])
            .parse()
            .unwrap()
    }

    pub(crate) fn copy(&self, from: &str, to: &str) {
        told(&["cp", from, &format!("{}:{to}", self.id)]);
    }

    /// What a command on the node says.
    pub(crate) fn exec(&self, words: &[&str]) -> String {
        told(&[&["exec", &self.id], words].concat())
    }

    pub(crate) fn status_of(&self, words: &[&str]) -> Option<i32> {
        docker(&[&["exec", &self.id], words].concat()).status.code()
    }

    pub(crate) fn is_up(&self) -> bool {
        let state = docker(&["exec", &self.id, "systemctl", "is-system-running"]);
        ["running\n", "degraded\n"].contains(&&*String::from_utf8_lossy(&state.stdout))
    }

    /// The power goes, and comes back.
    pub(crate) fn cut_power(&self) {
        told(&["kill", &self.id]);
        self.running.start().unwrap();
    }

    pub(crate) fn journal(&self) -> String {
        let command = ExecCommand::new(["journalctl", "--no-pager", "--lines", "60"]);
        let stdout = self.running.exec(command).unwrap().stdout_to_vec().unwrap();
        String::from_utf8_lossy(&stdout).into_owned()
    }
}
