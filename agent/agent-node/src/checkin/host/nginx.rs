//! Detects problems that would make nginx reject a whole configuration: certificates, host names,
//! ports and duplicate settings.
//!
//! Certificates and names are tested by nginx itself, because the result depends on its TLS library
//! and the system's resolver.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use agent_core::checkin::nginx::{follow_includes, own_http_directives};
use agent_core::checkin::{HostState, InspectRequest};
use futures_util::future::join;
use futures_util::stream::{self, StreamExt as _};
use tokio::time::{Instant, timeout_at};

use super::{Host, SuspectedProblem, TaskError, includes, ports};
use crate::checkin::udp_drops;
use crate::checkin::workers::OldWorkers;

/// Long enough for the resolver to skip two name servers that do not respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
const CERTIFICATES_AT_ONCE: usize = 32;
/// Each test needs up to three file descriptors, of usually 1,024.
const SERVERS_AT_ONCE: usize = 128;

/// nginx's verdict on a `server` block.
pub(super) enum Verdict {
    Accepted,
    Rejected(String),
    /// The test failed for an unrelated reason.
    Unknown,
}

impl Host<'_> {
    pub(super) async fn inspect_nginx(
        &self,
        query: &InspectRequest,
        suspected: &BTreeMap<String, SuspectedProblem>,
        host_state: &mut HostState,
    ) {
        if let Ok(units) = &self.0.units {
            host_state.nginx_old_workers = OldWorkers::find(&self.0.root, units).await.pids.len();
        }
        host_state.udp_drops = udp_drops::recent(&self.0.root);
        host_state.cpus = self.online_cpus();
        host_state.open_files_max = self.open_files_max();
        host_state.local_ports = self.local_ports();
        host_state.nginx_includes =
            follow_includes(host_state, |pattern| includes::read(&self.0.root, pattern));
        let tuning = own_http_directives(host_state, &["ssl_password_file", "ssl_ciphers"]);
        if self.0.root.is_system_root() && !query.ports.is_empty() {
            host_state.busy_ports = ports::busy(&query.ports, host_state.nginx_runs);
        }

        let with_host_name = query.auth_servers.iter().filter(|url| {
            url.split(['/', ':'])
                .nth(3)
                .is_some_and(|host| host.parse::<IpAddr>().is_err())
        });
        let probes: Vec<_> = with_host_name
            .map(|url| (url.clone(), format!("location / {{ proxy_pass {url}; }}")))
            .collect();
        let deadline = Instant::now() + PROBE_TIMEOUT;
        let names = self.test_servers(&probes, "upstream", deadline);
        let certificates = self.test_certificates(suspected, &tuning, host_state);
        let (name_verdicts, ()) = join(names, certificates).await;
        for (url, verdict) in name_verdicts {
            if let Verdict::Rejected(reason) = verdict {
                host_state.bad_auth_servers.insert(url, reason);
            }
        }
    }

    /// nginx counts all online CPUs, whatever the agent's own affinity and quota (proc_stat(5)).
    fn online_cpus(&self) -> u64 {
        let stat = fs::read_to_string(self.path("/proc/stat")).unwrap_or_default();
        let is_cpu = |line: &&str| line.starts_with("cpu") && !line.starts_with("cpu ");
        stat.lines().filter(is_cpu).count() as u64
    }

    fn local_ports(&self) -> Option<u64> {
        let range = fs::read_to_string(self.path("/proc/sys/net/ipv4/ip_local_port_range")).ok()?;
        let mut ports = range.split_whitespace().map(str::parse::<u16>);
        let (first, last) = (ports.next()?.ok()?, ports.next()?.ok()?);
        Some(u64::from(last.checked_sub(first)?) + 1)
    }

    /// systemd raises its own hard limit as far as it can, so no service can exceed it. In a
    /// container, that can be low.
    fn open_files_max(&self) -> Option<u64> {
        Some(self.file_limits(1)?.hard)
    }

    /// Tests named `server` bodies with a certificate. These tests only use the CPU, so each batch
    /// gets its own deadline: a large number of certificates must not make one of them time out.
    pub(super) async fn test_tls_servers(
        &self,
        probes: &[(String, String)],
    ) -> Vec<(String, Verdict)> {
        let mut verdicts = Vec::new();
        for batch in probes.chunks(CERTIFICATES_AT_ONCE) {
            let deadline = Instant::now() + PROBE_TIMEOUT;
            verdicts.extend(self.test_servers(batch, "SSL", deadline).await);
        }
        verdicts
    }

    /// Tests named `server` bodies side by side. One is rejected if it times out or its error
    /// mentions `topic`.
    async fn test_servers(
        &self,
        probes: &[(String, String)],
        topic: &str,
        deadline: Instant,
    ) -> Vec<(String, Verdict)> {
        let mut pending = Vec::new();
        for (slot, (name, body)) in probes.iter().enumerate() {
            pending.push(async move {
                let verdict = self.probe_server(slot, body, topic, deadline).await;
                (name.clone(), verdict.unwrap_or(Verdict::Unknown))
            });
        }
        // With batches, one name that hangs would leave no time for the later ones.
        let running = stream::iter(pending).buffer_unordered(SERVERS_AT_ONCE);
        running.collect().await
    }

    async fn probe_server(
        &self,
        slot: usize,
        body: &str,
        topic: &str,
        deadline: Instant,
    ) -> Option<Verdict> {
        let file = format!("{}/probe-{topic}-{slot}.conf", self.0.facts.mail.state);
        // The final unknown directive ends the test before nginx opens ports or creates files.
        fs::write(
            self.path(&file),
            format!("error_log stderr; events {{}} http {{ server {{ {body} }} }} end_of_probe;"),
        )
        .ok()?;
        let command = ["nginx", "-q", "-t", "-c", &file, "-e", "stderr"].map(str::to_owned);
        let outcome = timeout_at(deadline, self.run(&command)).await;
        let _ = fs::remove_file(self.path(&file));
        let Ok(outcome) = outcome else {
            return Some(Verdict::Rejected("nginx timed out testing it".to_owned()));
        };
        // Without the time, process ID and file name, the reason is the same in every run.
        let TaskError(output) = outcome.err()?;
        let (_, message) = output.split_once("[emerg] ")?;
        let reason = message.trim_start_matches(|c: char| c.is_ascii_digit() || "#: ".contains(c));
        let reason = reason.split("; ").next()?.split(" in /").next()?;
        if reason.contains("end_of_probe") {
            return Some(Verdict::Accepted);
        }
        reason
            .contains(topic)
            .then(|| Verdict::Rejected(reason.to_owned()))
    }
}
