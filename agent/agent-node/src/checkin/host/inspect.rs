//! Reads the state of the host from which the engine decides what to change.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use agent_core::checkin::nginx::certificate_files;
use agent_core::checkin::task::FileState;
use agent_core::checkin::{HostState, InspectRequest, LocalSettings, ManagedService};
use agent_drive::tls::check_key_pair;
use protocol::checkin::Service;
use protocol::hash::Sha256Hex;
use protocol::pbx::sync::UnitState;

use super::certificates::{self, SuspectedProblem};
use super::{Host, Owners, ca_file, entry_exists, read_regular_file};

/// nginx's enabled modules.
const MODULES: &str = "/etc/nginx/modules-enabled";
/// Length of the hash prefix that identifies a certificate.
const FINGERPRINT_CHARS: usize = 16;

impl Host<'_> {
    /// Inspects the files, certificates and nginx state that a service's configuration depends on,
    /// without changing them.
    ///
    /// # Errors
    /// Fails if an existing file cannot be read.
    pub(crate) async fn inspect_state(&self, query: &InspectRequest) -> io::Result<HostState> {
        let owners = Owners::of(&self.0.root);
        let mut host_state = HostState {
            owner_aliases: owners.aliases(),
            ..HostState::default()
        };

        for path in &query.files {
            let stored_file = if LocalSettings::ALL.iter().any(|it| it.path() == path) {
                self.read_local_settings(path)?
            } else {
                file_state(&self.path(path), &owners)?
            };
            if let Some(stored_file) = stored_file {
                host_state.files.insert(path.clone(), stored_file);
            }
            if self.temporary_files(path).iter().any(|it| entry_exists(it)) {
                host_state.left_over.push(path.clone());
            }
        }

        let ca_path = query.ca_file.as_ref();
        host_state.ca_file = ca_path.map(|path| ca_file::read(&self.0.root, path));
        host_state.probes = self.run_probes(&query.probes).await;
        for unit in &query.units {
            // Without a status, a task that needs the unit reports the error.
            if let Ok(status) = self.unit_status(unit).await {
                host_state.units.insert(*unit, status);
            }
        }

        let mut suspected = BTreeMap::new();
        for domain in &query.certificates {
            if let Some(problem) = self.inspect_certificate(domain, query, &mut host_state) {
                suspected.insert(domain.clone(), problem);
            }
        }

        if query.nginx {
            let nginx = ManagedService::of(Service::Nginx);
            host_state.nginx_runs = match &self.0.units {
                Ok(units) => !matches!(
                    self.state(units, nginx).await,
                    Some(UnitState::Inactive | UnitState::Failed)
                ),
                Err(_) => true,
            };
            host_state.nginx_build = self.nginx_build().await.unwrap_or_default();
            let modules = fs::read_dir(self.path(MODULES))
                .into_iter()
                .flatten()
                .filter_map(|entry| entry.ok()?.file_name().into_string().ok());
            host_state.nginx_modules = modules.collect();
            self.inspect_nginx(query, &suspected, &mut host_state).await;
        }
        Ok(host_state)
    }

    /// Records a domain's certificate and key, or why they are unusable. Returns a problem that
    /// nginx must confirm.
    fn inspect_certificate(
        &self,
        domain: &str,
        query: &InspectRequest,
        host_state: &mut HostState,
    ) -> Option<SuspectedProblem> {
        if let Some(spelling) = self.certificate_spelling(domain) {
            host_state
                .certificate_names
                .insert(domain.to_owned(), spelling);
        }

        let (certificate, key) = host_state.certificate_files(domain);
        let paths = [certificate.clone(), key.clone()];
        let reason = match (
            read_regular_file(&self.path(&certificate)),
            read_regular_file(&self.path(&key)),
        ) {
            (Ok(certificate), Ok(key)) => match check_key_pair(&certificate, &key) {
                Some(reason) if !query.nginx => reason.message().to_owned(),
                // nginx reads more formats, so it decides later.
                problem => {
                    let suspected =
                        problem.map(|problem| SuspectedProblem::new(problem, &certificate, &key));
                    if let Some(details) = certificates::details(&certificate) {
                        host_state
                            .certificate_details
                            .insert(domain.to_owned(), details);
                    }

                    // Postfix needs a reordered copy.
                    if !query.nginx && certificates::is_combined(&certificate, &key) {
                        let states = [&certificate, &key].map(|content| FileState {
                            content: Some(content.clone()),
                            mode: 0o600,
                            owner: String::new(),
                        });
                        host_state.files.extend(paths.into_iter().zip(states));
                    }

                    let fingerprint = Sha256Hex::of(&[certificate, key].concat()).to_string();
                    let fingerprint = fingerprint[..FINGERPRINT_CHARS].to_owned();
                    host_state
                        .certificates
                        .insert(domain.to_owned(), fingerprint);
                    return suspected;
                }
            },
            (Err(error), _) if !paths.iter().any(|it| entry_exists(&self.path(it))) => {
                host_state.absent_certificates.insert(domain.to_owned());
                format!("{certificate}: {error}")
            }
            (Err(error), _) => format!("{certificate}: {error}"),
            (_, Err(error)) => format!("{key}: {error}"),
        };
        host_state.no_certificate.insert(domain.to_owned(), reason);
        None
    }

    /// The name of a certificate file that differs from the lowercase domain only in case, if there
    /// is no exact match.
    fn certificate_spelling(&self, domain: &str) -> Option<String> {
        let (certificate, _) = certificate_files(domain);
        let exact = self.path(&certificate);
        if exact.exists() {
            return None;
        }
        let names = fs::read_dir(exact.parent()?).ok()?.filter_map(|entry| {
            let file_name = entry.ok()?.file_name();
            Some(file_name.to_str()?.strip_suffix(".crt")?.to_owned())
        });
        names.filter(|name| name.eq_ignore_ascii_case(domain)).min()
    }

    /// The output of `nginx -V`, from the cache if possible.
    async fn nginx_build(&self) -> Option<String> {
        let program = fs::metadata(self.program("nginx")?).ok()?;
        let cached = self.records().nginx_build(&program);
        match cached {
            Some(build_info) => Some(build_info),
            None => {
                let command = ["nginx".to_owned(), "-V".to_owned()];
                self.run(&command).await.ok()
            }
        }
    }

    /// Caches the output of `nginx -V`, which takes as long as the whole rest of a run without
    /// changes.
    pub(super) async fn cache_nginx_build(&self) {
        let program = self.program("nginx").and_then(|it| fs::metadata(it).ok());
        let uncached = program.filter(|program| self.records().nginx_build(program).is_none());
        if let Some(program) = uncached
            && let Some(build_info) = self.nginx_build().await
        {
            self.records().cache_nginx_build(&program, &build_info);
        }
    }
}

/// The state of a file or directory. Other file types get an empty owner, so they never match the
/// desired state.
fn file_state(path: &Path, owners: &Owners) -> io::Result<Option<FileState>> {
    let metadata = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        metadata => metadata?,
    };
    Ok(Some(FileState {
        content: metadata.is_file().then(|| fs::read(path)).transpose()?,
        mode: metadata.mode() & 0o7777,
        owner: if metadata.is_file() || metadata.is_dir() {
            owners.name(&metadata)
        } else {
            String::new()
        },
    }))
}
