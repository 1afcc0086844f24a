//! Detects problems that would make nginx reject a whole configuration: certificates, host names,
//! ports and duplicate settings.
//!
//! Certificates and names are tested by nginx itself, because the result depends on its TLS library
//! and the system's resolver.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use agent_core::checkin::nginx::{PATH, top_level_directives};
use agent_core::checkin::task::{HostState, InspectRequest};
use futures_util::future::join_all;

use super::{Host, ports, read_regular_file};

const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
const PROBES_AT_ONCE: usize = 32;
const INCLUDE_DEPTH_MAX: u32 = 3;

impl Host<'_> {
    pub(super) async fn inspect_nginx(&self, query: &InspectRequest, host_state: &mut HostState) {
        self.read_tuning(
            "conf.d/*.conf",
            INCLUDE_DEPTH_MAX,
            &mut host_state.nginx_tuning,
        );
        if self.0.root.is_system_root() && !query.ports.is_empty() {
            host_state.busy_ports = ports::busy(&query.ports, host_state.nginx_runs);
        }

        let current = host_state.text(PATH);
        let untested = host_state
            .certificates
            .iter()
            .filter(|(_, fingerprint)| !host_state.nginx_runs || !current.contains(*fingerprint))
            .map(|(domain, _)| {
                let (certificate, key) = host_state.certificate_files(domain);
                (
                    domain.clone(),
                    format!(
                        "ssl_certificate {:?}; ssl_certificate_key {:?};",
                        self.path(&certificate),
                        self.path(&key)
                    ),
                )
            })
            .collect();
        for (domain, reason) in self.rejected(untested, "SSL").await {
            host_state.certificates.remove(&domain);
            host_state.no_certificate.insert(domain, reason);
        }

        let with_host_name = query.auth_servers.iter().filter(|url| {
            url.split(['/', ':'])
                .nth(3)
                .is_some_and(|host| host.parse::<IpAddr>().is_err())
        });
        let probes = with_host_name
            .map(|url| (url.clone(), format!("location / {{ proxy_pass {url}; }}")))
            .collect();
        host_state
            .bad_auth_servers
            .extend(self.rejected(probes, "upstream").await);
    }

    /// Tests named `server` bodies. Returns those that time out or whose error mentions `topic`, each with the reason.
    async fn rejected(&self, probes: Vec<(String, String)>, topic: &str) -> Vec<(String, String)> {
        let mut rejected = Vec::new();
        for batch in probes.chunks(PROBES_AT_ONCE) {
            let mut running = Vec::new();
            for (slot, (_, body)) in batch.iter().enumerate() {
                running.push(self.probe_server(slot, body, topic));
            }
            for ((name, _), reason) in batch.iter().zip(join_all(running).await) {
                rejected.extend(reason.map(|reason| (name.clone(), reason)));
            }
        }
        rejected
    }

    async fn probe_server(&self, slot: usize, body: &str, topic: &str) -> Option<String> {
        let file = format!("{}/probe-{slot}.conf", self.0.facts.mail.state);
        // The final unknown directive ends the test before nginx opens ports or creates files.
        fs::write(
            self.path(&file),
            format!("error_log stderr; events {{}} http {{ server {{ {body} }} }} end_of_probe;"),
        )
        .ok()?;
        let command = ["nginx", "-q", "-t", "-c", &file, "-e", "stderr"].map(str::to_owned);
        let outcome = tokio::time::timeout(PROBE_TIMEOUT, self.run(&command)).await;
        let _ = fs::remove_file(self.path(&file));
        let Ok(outcome) = outcome else {
            return Some("nginx timed out testing it".to_owned());
        };
        // Without the time, process ID and file name, the reason is the same in every run.
        let output = outcome.err()?.0;
        let reason = output
            .split_once("[emerg] ")?
            .1
            .trim_start_matches(|c: char| c.is_ascii_digit() || "#: ".contains(c));
        let reason = reason.split("; ").next()?.split(" in /").next()?;
        reason.contains(topic).then(|| reason.to_owned())
    }

    /// Collects the directive names in the files that `pattern` includes. The file name may have one `*`.
    fn read_tuning(&self, pattern: &str, depth: u32, names: &mut BTreeSet<String>) -> Option<()> {
        let pattern = self.0.root.path(Path::new(PATH).parent()?.join(pattern));
        let file_pattern = pattern.file_name()?.to_str()?;
        let matches = |name: &str| {
            file_pattern
                .split_once('*')
                .map_or(name == file_pattern, |(start, end)| {
                    !name.starts_with('.') && name.starts_with(start) && name.ends_with(end)
                })
        };
        for entry in fs::read_dir(pattern.parent()?)
            .ok()?
            .flatten()
            .filter(|it| matches(&it.file_name().to_string_lossy()))
        {
            for directive in top_level_directives(&String::from_utf8_lossy(
                &read_regular_file(&entry.path()).unwrap_or_default(),
            )) {
                match &directive[..] {
                    [name, included] if name == "include" && depth > 0 => {
                        _ = self.read_tuning(included, depth - 1, names);
                    }
                    _ => names.extend(directive.into_iter().next()),
                }
            }
        }
        Some(())
    }
}
