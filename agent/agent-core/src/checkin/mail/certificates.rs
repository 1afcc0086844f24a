//! Chooses the certificate for each name that a mail client may request.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::checkin::certificate::postfix_chain;
use crate::checkin::host_task::HostState;
use crate::checkin::task::File;
use crate::checkin::values;

/// The fallback certificate and key for names without a certificate.
const FALLBACK_CERTIFICATE: &str = "/etc/ssl/certs/ssl-cert-snakeoil.pem";
const FALLBACK_KEY: &str = "/etc/ssl/private/ssl-cert-snakeoil.key";

/// The domains whose certificates may cover `names`: those names and their parents.
pub(super) fn candidates(names: &BTreeSet<String>) -> BTreeSet<String> {
    let parents = names
        .iter()
        .flat_map(|name| std::iter::successors(parent(name), |it| parent(it)));
    parents
        .filter(|it| it.contains('.'))
        .map(str::to_owned)
        .chain(names.iter().cloned())
        .collect()
}

fn parent(name: &str) -> Option<&str> {
    name.split_once('.').map(|(_, parent)| parent)
}

/// The reordered copy of a pair that Postfix cannot read as it is.
pub(super) fn chain_path(name: &str) -> String {
    format!("/etc/postfix/chains/{name}.pem")
}

/// The available certificates: the host's default, and one per name.
#[derive(Serialize)]
pub(super) struct Certificates {
    pub(super) own: Certificate,
    pub(super) others: Vec<Certificate>,
    /// The pairs that are unusable, or are served although they have expired.
    pub(super) problems: Vec<String>,
    /// The expired certificates of mail domains that are no longer served.
    pub(super) warnings: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct Certificate {
    /// The server name, which may start with `*.`.
    pub(super) name: String,
    /// The name of its files.
    domain: String,
    file: String,
    key: String,
    /// A fingerprint that changes with each renewal.
    pub(super) mark: String,
}

impl Certificate {
    /// A copy for Postfix, if a file has both the key and certificates. The host returns the
    /// content of only such pairs.
    pub(super) fn chain(&self, host_state: &HostState) -> Option<File> {
        host_state.files.get(&self.file)?;
        let content = postfix_chain(&host_state.text(&self.file), &host_state.text(&self.key));
        Some(File {
            mode: 0o600,
            ..File::world_readable(chain_path(&self.domain), content)
        })
    }

    /// The list of files from which Postfix reads the key and the certificates.
    pub(super) fn postfix_files(&self, host_state: &HostState) -> String {
        match self.chain(host_state) {
            Some(chain) => chain.path,
            None => format!("{} {}", self.key, self.file),
        }
    }
}

/// Prefers a certificate that covers the name, then one that has not expired, then the one in the
/// name's own file.
fn choose(name: &str, host_state: &HostState) -> Option<Certificate> {
    let matches = |pattern: &String| {
        let wildcard_domain = pattern.strip_prefix("*.");
        pattern == name || wildcard_domain.is_some_and(|domain| parent(name) == Some(domain))
    };
    let ranked = host_state.certificates.iter().filter_map(|(domain, mark)| {
        let details = host_state.certificate_details.get(domain);
        let covers = details.is_some_and(|it| it.names.iter().any(matches));
        let is_current = details.is_none_or(|it| it.expired_at.is_none());
        (covers || domain == name).then_some(((covers, is_current, domain == name), domain, mark))
    });
    let (_, domain, mark) = ranked.max()?;
    let (file, key) = host_state.certificate_files(domain);
    Some(Certificate {
        name: name.to_owned(),
        domain: domain.clone(),
        file,
        key,
        mark: mark.clone(),
    })
}

impl Certificates {
    pub(super) fn new(
        hostname: Option<&str>,
        names: &BTreeSet<String>,
        host_state: &HostState,
    ) -> Self {
        let covered = host_state
            .certificate_details
            .values()
            .flat_map(|it| &it.names);
        let covered = covered
            .filter(|it| values::name(String::new, it.strip_prefix("*.").unwrap_or(it)).is_ok());
        let own = hostname.and_then(|it| choose(it, host_state));
        let is_current = |it: &Certificate| host_state.expiry(&it.domain).is_none();

        // An expired certificate is served only to a mail name, and only for lack of a current
        // default.
        let mut needed = BTreeSet::new();
        if !own.as_ref().is_some_and(is_current) {
            let chosen = names.iter().filter_map(|it| choose(it, host_state));
            needed.extend(chosen.map(|it| it.domain));
        }
        let (others, withdrawn): (Vec<_>, Vec<_>) = covered
            .chain(names)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .filter_map(|it| choose(it, host_state))
            .partition(|it| is_current(it) || needed.contains(&it.domain));

        // A certificate is optional, but half of a pair is an error.
        let unusable = host_state.no_certificate.iter().filter(|(name, _)| {
            !host_state.absent_certificates.contains(*name)
                && (own.is_none() || names.contains(*name))
        });
        let expired: BTreeSet<_> = others
            .iter()
            .filter_map(|it| host_state.expiry(&it.domain))
            .collect();
        let withdrawn = withdrawn.iter().filter(|it| names.contains(&it.name));
        let withdrawn: BTreeSet<_> = withdrawn.map(|it| &it.file).collect();

        Self {
            problems: unusable
                .map(|(name, reason)| format!("no certificate for {name}: {reason}"))
                .chain(expired)
                .collect(),
            warnings: withdrawn
                .iter()
                .map(|file| {
                    format!(
                        "{file} has expired, so mail serves the host name's certificate instead"
                    )
                })
                .collect(),
            own: own.unwrap_or_else(|| Certificate {
                name: String::new(),
                domain: String::new(),
                file: FALLBACK_CERTIFICATE.to_owned(),
                key: FALLBACK_KEY.to_owned(),
                mark: String::new(),
            }),
            others,
        }
    }
}
