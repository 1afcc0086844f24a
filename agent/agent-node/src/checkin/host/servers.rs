//! Probes of the servers that nginx reaches by URL.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use agent_core::checkin::probe::ProbeFailure;
use agent_drive::dns;
use nix::ifaddrs::getifaddrs;

use super::{Host, ca_file};
use crate::child;

/// The hashed directory of the system's CAs, as in nginx's template.
const SYSTEM_CAS: &str = "/etc/ssl/certs";
/// nginx's workers read the system's CAs without privileges, so the probe runs as `nobody`.
const NOBODY: u32 = 65_534;

#[derive(Debug, thiserror::Error)]
enum ServerError {
    #[error("{0}")]
    Certificate(String),
    #[error("it rejects its own name in the TLS handshake")]
    NameRejected,
    #[error("it is not this host")]
    OtherHost,
}

impl From<ServerError> for ProbeFailure {
    fn from(error: ServerError) -> Self {
        error.to_string().into()
    }
}

impl Host<'_> {
    /// Verifies a server as nginx does (SVC-21). It uses nginx's TLS library, because the agent's
    /// own rejects certificates that nginx accepts. `None` if the handshake fails for another
    /// reason, or if openssl is missing.
    pub(super) async fn verify_server(
        &self,
        host: &str,
        port: u16,
        scratch: &Path,
    ) -> Option<Result<(), ProbeFailure>> {
        let mut openssl = self.command("openssl").ok()?;
        openssl
            .args(["s_client", "-brief", "-verify_return_error", "-no-CAstore"])
            .args(["-connect", &format!("{host}:{port}")])
            .args(["-verify_hostname", host])
            .arg("-CApath")
            .arg(self.path(SYSTEM_CAS));
        if host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
            openssl.arg("-noservername");
        }

        let own_path = self.0.facts.ca_file.as_ref();
        match own_path.and_then(|path| ca_file::read(&self.0.root, path).ok()) {
            // The operator's file may be private, and so may the directories above the copy.
            Some(own) => {
                let copy = scratch.join("ca.pem");
                fs::create_dir_all(scratch).ok()?;
                fs::write(&copy, own.pem).ok()?;
                for (path, mode) in [(scratch, 0o755), (&copy, 0o644)] {
                    fs::set_permissions(path, fs::Permissions::from_mode(mode)).ok()?;
                }
                openssl.current_dir(scratch).args(["-CAfile", "ca.pem"])
            }
            None => openssl.arg("-no-CAfile"),
        };
        if self.0.root.is_system_root() && rustix::process::geteuid().is_root() {
            openssl.uid(NOBODY).gid(NOBODY);
        }

        let output = child::output(&mut openssl, child::LINES_MAX).await.ok()?;
        if output.status.success() {
            return Some(Ok(()));
        }
        let error = handshake_error(&String::from_utf8_lossy(&output.stderr))?;
        Some(Err(error.into()))
    }
}

/// The error in openssl's output, if it is about the server's identity.
fn handshake_error(stderr: &str) -> Option<ServerError> {
    if let Some((_, rest)) = stderr.split_once("verify error:num=") {
        let (_, reason) = rest.lines().next()?.split_once(':')?;
        return Some(ServerError::Certificate(reason.to_owned()));
    }
    let is_rejected = stderr.contains("unrecognized name");
    is_rejected.then_some(ServerError::NameRejected)
}

/// Passes if all addresses of a host are this host's. `None` if its name does not resolve.
pub(super) async fn is_this_host(host: &str) -> Option<Result<(), ProbeFailure>> {
    let addresses = dns::lookup(host, 0).await.ok()?;
    let own: Vec<IpAddr> = getifaddrs()
        .ok()?
        .filter_map(|interface| {
            let address = interface.address?;
            let ipv4 = address.as_sockaddr_in().map(|it| it.ip().into());
            ipv4.or(address.as_sockaddr_in6().map(|it| it.ip().into()))
        })
        .collect();
    let mut addresses = addresses.iter().map(SocketAddr::ip);
    let is_own = addresses.all(|it| it.is_loopback() || own.contains(&it));
    Some(is_own.then_some(()).ok_or(ServerError::OtherHost.into()))
}
