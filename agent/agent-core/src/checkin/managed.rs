//! The table of managed services. Each has one entry and its templates (SVC-9).
//!
//! To manage another daemon:
//!
//! 1. Attach it to an existing `Service`, because the stored state is keyed by that enum. For
//!    example, `mail::forwarding` manages postsrsd with the mail service.
//! 2. Add it to `protocol::checkin::report::Daemon`, so that the agent reports it.
//! 3. Add a `Probe` for each fact that the engine needs from the host.
//! 4. Validate every template value with `values`, so that no value can inject configuration.

use protocol::checkin::Service;
use protocol::checkin::snapshot::RawSnapshot;

use super::facts::BootFacts;
use super::host_task::{HostState, InspectRequest};
use super::render::{DesiredFiles, RenderError};
use super::task::{File, FileReplacement, Load, staged};
use super::{dnsmasq, mail, nginx};

/// Describes how to render, test and load one service's configuration.
#[derive(Debug)]
pub struct ManagedService {
    pub service: Service,
    /// The systemd unit.
    pub unit: &'static str,
    /// The binaries that the service requires, by the names used in reports.
    pub programs: &'static [&'static str],
    /// Returns the inputs that the files depend on, or `None` if the service has nothing to do.
    pub inputs: fn(&RawSnapshot, &BootFacts) -> Result<Option<InspectRequest>, RenderError>,
    /// Explains which site settings are missing, if that is why the service has nothing to do.
    idle_reason: fn(&RawSnapshot) -> Option<String>,
    /// Renders the service's files.
    pub render: fn(&RawSnapshot, &BootFacts, &HostState) -> Result<DesiredFiles, RenderError>,
    test: Option<FileTest>,
    /// Commands that must succeed once the files are at their final paths. They also run after a
    /// rollback.
    pub post_replace: &'static [&'static [&'static str]],
    /// Selects the reload method, given the files that changed.
    pub load: fn(&[FileReplacement]) -> Load,
    /// A command to run after loading. Its failure is ignored.
    pub after: Option<&'static [&'static str]>,
    /// Whether the agent enables and disables the service as needed (MAIL-3). Other services are
    /// only started.
    pub is_switched: bool,
}

/// The test that a service's main file must pass before it is replaced (SVC-5).
#[derive(Debug, Clone, Copy)]
struct FileTest {
    path: &'static str,
    /// The command without its last argument, which is the path of the staged file.
    command: &'static [&'static str],
}

/// All managed services, in the order in which they are applied.
pub const MANAGED: &[ManagedService] = &[
    ManagedService {
        service: Service::Nginx,
        unit: "nginx.service",
        programs: &["nginx"],
        inputs: nginx::inspect_request,
        idle_reason: |_| None,
        render: nginx::desired_files,
        test: Some(FileTest {
            path: nginx::PATH,
            command: &["nginx", "-q", "-t", "-c"],
        }),
        post_replace: &[],
        load: |_| Load::Reload,
        after: None,
        is_switched: false,
    },
    ManagedService {
        service: Service::Dnsmasq,
        unit: "dnsmasq.service",
        programs: &["dnsmasq"],
        inputs: dnsmasq::inspect_request,
        idle_reason: dnsmasq::idle_reason,
        render: dnsmasq::desired_files,
        test: Some(FileTest {
            path: dnsmasq::PATH,
            command: &["dnsmasq", "--test", "-C"],
        }),
        post_replace: &[],
        load: |changed| {
            let main = changed.iter().any(|file| file.path == dnsmasq::PATH);
            if main { Load::Restart } else { Load::Hangup }
        },
        after: None,
        is_switched: false,
    },
    ManagedService {
        service: Service::Opendkim,
        unit: "opendkim.service",
        programs: &[],
        inputs: |snapshot, facts| {
            mail::inspect_request(snapshot, facts, Service::Opendkim, mail::opendkim)
        },
        idle_reason: |_| None,
        render: |snapshot, facts, host_state| {
            mail::desired_files(
                snapshot,
                facts,
                host_state,
                Service::Opendkim,
                mail::opendkim,
            )
        },
        // OpenDKIM's test also reads the tables, so it must run after the files are replaced.
        test: None,
        post_replace: &[&["opendkim", "-n"]],
        // A restart fails the messages in transfer, but a reload does not change the socket or the
        // user.
        load: |changed| {
            let main = changed.iter().any(|file| file.path == mail::OPENDKIM_CONF);
            if main { Load::Restart } else { Load::Command }
        },
        after: None,
        is_switched: true,
    },
    ManagedService {
        service: Service::Dovecot,
        unit: "dovecot.service",
        programs: &[],
        inputs: |snapshot, facts| {
            mail::inspect_request(snapshot, facts, Service::Dovecot, mail::dovecot)
        },
        idle_reason: |_| None,
        render: |snapshot, facts, host_state| {
            mail::desired_files(snapshot, facts, host_state, Service::Dovecot, mail::dovecot)
        },
        test: Some(FileTest {
            path: "/etc/dovecot/dovecot.conf",
            command: &["doveconf", "-n", "-c"],
        }),
        post_replace: &[],
        load: |_| Load::Command,
        after: Some(&["doveadm", "auth", "cache", "flush"]),
        is_switched: true,
    },
    ManagedService {
        service: Service::Postfix,
        unit: "postfix.service",
        // Postfix passes mail to the other two.
        programs: &["postfix", "dovecot", "opendkim"],
        inputs: |snapshot, facts| {
            mail::inspect_request(snapshot, facts, Service::Postfix, mail::postfix)
        },
        idle_reason: |_| None,
        render: |snapshot, facts, host_state| {
            mail::desired_files(snapshot, facts, host_state, Service::Postfix, mail::postfix)
        },
        test: None,
        post_replace: &[
            &["postmap", "-F", "hash:/etc/postfix/sni_map"],
            &["postfix", "check"],
        ],
        load: |_| Load::Command,
        after: None,
        is_switched: true,
    },
    ManagedService {
        service: Service::MailHelper,
        unit: "opensource-mail-helper.service",
        // The helper is installed as a directory, not as a binary.
        programs: &[],
        inputs: |snapshot, facts| {
            mail::inspect_request(snapshot, facts, Service::MailHelper, mail::helper)
        },
        idle_reason: |_| None,
        render: |snapshot, facts, host_state| {
            mail::desired_files(
                snapshot,
                facts,
                host_state,
                Service::MailHelper,
                mail::helper,
            )
        },
        test: None,
        post_replace: &[],
        load: |_| Load::Restart,
        after: None,
        is_switched: true,
    },
];

impl ManagedService {
    /// Looks up a service's entry.
    pub fn of(service: Service) -> &'static Self {
        let entry = MANAGED.iter().find(|managed| managed.service == service);
        entry.expect("every service has an entry")
    }

    /// The inputs of the service's files and its unit; `None` if it has nothing to do.
    pub fn inspect_request(
        &self,
        snapshot: &RawSnapshot,
        facts: &BootFacts,
    ) -> Result<Option<InspectRequest>, RenderError> {
        let mut request = (self.inputs)(snapshot, facts)?;
        if let Some(request) = &mut request {
            request.units.push(self.unit);
        }
        Ok(request)
    }

    /// The reason why the service has nothing to do, if the site's settings are the cause.
    pub fn idle(&self, snapshot: Option<&RawSnapshot>) -> Option<String> {
        (self.idle_reason)(snapshot?)
    }

    /// The command that tests the staged main file; `None` if that file is unchanged or the service
    /// has no such test.
    pub(crate) fn test_command(&self, changed: &[File]) -> Option<Vec<String>> {
        let test = self.test?;
        changed.iter().find(|file| file.path == test.path)?;
        let args = test.command.iter().map(|arg| (*arg).to_owned());
        Some(args.chain([staged(test.path)]).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule SVC-9: each service has one entry.
    #[test]
    fn svc_9_every_service_has_an_entry() {
        for service in Service::ALL {
            assert_eq!(ManagedService::of(*service).service, *service);
        }
        assert_eq!(MANAGED.len(), Service::ALL.len());
    }
}
