//! Finds what would make nginx reject a whole configuration: certificates, host names, ports and duplicate settings.
//!
//! Certificates and names are tested by nginx itself, because the answer depends on its TLS library and the system's resolver.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use agent_core::checkin::nginx::{PATH, top_level_directives};
use agent_core::checkin::task::{HostState, InspectRequest};
use futures_util::future::join_all;

use super::{Host, plain, ports};

const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
const PROBES_AT_ONCE: usize = 32;
const INCLUDE_DEPTH_MAX: u32 = 3;

impl Host<'_> {
    pub(super) async fn inspect_nginx(&self, look: &InspectRequest, seen: &mut HostState) {
        self.read_tuning("conf.d/*.conf", INCLUDE_DEPTH_MAX, &mut seen.nginx_tuning);
        if self.0.root.is_system_root() && !look.ports.is_empty() {
            seen.busy_ports = ports::busy(&look.ports, seen.nginx_runs);
        }

        let current = seen.text(PATH);
        let untested = seen
            .certificates
            .iter()
            .filter(|(_, mark)| !seen.nginx_runs || !current.contains(*mark))
            .map(|(domain, _)| {
                let (certificate, key) = seen.certificate_files(domain);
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
        for (domain, why) in self.rejected(untested, "SSL").await {
            seen.certificates.remove(&domain);
            seen.no_certificate.insert(domain, why);
        }

        let named = look.auth_servers.iter().filter(|url| {
            url.split(['/', ':'])
                .nth(3)
                .is_some_and(|host| host.parse::<IpAddr>().is_err())
        });
        let probes = named
            .map(|url| (url.clone(), format!("location / {{ proxy_pass {url}; }}")))
            .collect();
        seen.bad_auth_servers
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
            for ((name, _), why) in batch.iter().zip(join_all(running).await) {
                rejected.extend(why.map(|why| (name.clone(), why)));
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
        let wanted = pattern.file_name()?.to_str()?;
        let matches = |name: &str| {
            wanted
                .split_once('*')
                .map_or(name == wanted, |(start, end)| {
                    !name.starts_with('.') && name.starts_with(start) && name.ends_with(end)
                })
        };
        for entry in fs::read_dir(pattern.parent()?)
            .ok()?
            .flatten()
            .filter(|it| matches(&it.file_name().to_string_lossy()))
        {
            for words in top_level_directives(&String::from_utf8_lossy(
                &plain(&entry.path()).unwrap_or_default(),
            )) {
                match &words[..] {
                    [name, included] if name == "include" && depth > 0 => {
                        _ = self.read_tuning(included, depth - 1, names);
                    }
                    _ => names.extend(words.into_iter().next()),
                }
            }
        }
        Some(())
    }
}
