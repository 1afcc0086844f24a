//! Performs a service's probes side by side, within one deadline.

use std::collections::BTreeMap;
use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::time::Duration;

use agent_core::checkin::probe::{Probe, ProbeFailure};
use futures_util::stream::{self, StreamExt as _};
use rustix::io::Errno;
use tokio::time::{Instant, timeout_at};

use super::Host;
use super::health::{HealthError, no_listener};
use super::servers::is_this_host;

/// Longer than the database timeouts of the probes and of Dovecot, so that the server ends a
/// blocked query first.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);
const PROBES_AT_ONCE: usize = 32;

type ProbeResult = Result<(), ProbeFailure>;

impl Host<'_> {
    /// The results of the probes that could be performed.
    pub(super) async fn run_probes(&self, probes: &[Probe]) -> BTreeMap<Probe, ProbeResult> {
        let deadline = Instant::now() + DEADLINE;
        let mut pending = Vec::new();
        for (slot, probe) in probes.iter().enumerate() {
            pending.push(async move {
                let result = self.run_probe_until(deadline, slot, probe).await?;
                Some((probe.clone(), result))
            });
        }
        let running = stream::iter(pending).buffer_unordered(PROBES_AT_ONCE);
        let results: Vec<_> = running.collect().await;
        results.into_iter().flatten().collect()
    }

    async fn run_probe_until(
        &self,
        deadline: Instant,
        slot: usize,
        probe: &Probe,
    ) -> Option<ProbeResult> {
        let scratch = self
            .path(&self.0.facts.mail.state)
            .join(format!("probe-{slot}"));
        let result = timeout_at(deadline, self.run_probe(probe, &scratch)).await;
        let _ = fs::remove_dir_all(&scratch);
        result.unwrap_or_else(|_| {
            let message = match probe {
                Probe::SqlLookup { .. } => "the query timed out".to_owned(),
                Probe::DovecotLookup => {
                    let cause = "the lookup timed out".to_owned();
                    HealthError::AccountLookup { cause }.to_string()
                }
                Probe::Listens(socket) => no_listener(socket),
                Probe::PostfixSettings => {
                    let symptom = "it does not reply".to_owned();
                    HealthError::Smtp { symptom }.to_string()
                }
                // For the others, a timeout only shows that a host is busy or down.
                _ => return None,
            };
            Some(Err(message.into()))
        })
    }

    /// `None` if the probe could not be performed. It may create the directory `scratch`.
    async fn run_probe(&self, probe: &Probe, scratch: &Path) -> Option<ProbeResult> {
        let require = |condition: bool, error: HealthError| condition.then_some(()).ok_or(error);
        let result = match probe {
            Probe::PostsrsdUsable => Some(self.check_postsrsd().await),
            Probe::PostsrsdRuns => Some(require(
                self.postsrsd_runs().await?,
                HealthError::PostsrsdDown,
            )),
            Probe::RelayTakesMail => self.check_relay().await,
            Probe::SaslModules => Some(require(
                self.has_sasl_modules(),
                HealthError::SaslModulesMissing,
            )),
            Probe::Ipv6 => Some(require(supports_ipv6(), HealthError::NoIpv6)),
            Probe::DkimKey(key) => self.check_dkim_key(&key.0, scratch).await,
            Probe::PostfixSettings => self.check_postfix_settings().await,
            Probe::DovecotLookup => Some(self.check_dovecot().await),
            Probe::Listens(socket) => self.check_listener(socket).await,
            Probe::SqlLookup { driver, table } => {
                return self.look_up(scratch, driver, table).await;
            }
            Probe::ServerCertificate { host, port } => {
                return self.verify_server(host, *port, scratch).await;
            }
            Probe::IsThisHost(host) => return is_this_host(host).await,
            _ => None,
        };
        Some(result?.map_err(|error| ProbeFailure::from(error.to_string())))
    }

    fn has_sasl_modules(&self) -> bool {
        let per_architecture = fs::read_dir(self.path("/usr/lib")).into_iter().flatten();
        ["/usr/lib", "/usr/lib64"]
            .map(|it| self.path(it))
            .into_iter()
            .chain(per_architecture.flatten().map(|entry| entry.path()))
            .any(|directory| directory.join("sasl2/libplain.so").exists())
    }
}

fn supports_ipv6() -> bool {
    !UdpSocket::bind("[::]:0")
        .is_err_and(|error| Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT))
}
