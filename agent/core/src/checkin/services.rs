//! The services that are looked after: one entry and its template add one (SVC-9).

use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, UndefinedBehavior, Value};
use protocol::checkin::snapshot::SnapshotPartError;
use protocol::checkin::{RawSnapshot, Service};
use serde::Serialize;

use super::facts::BootFacts;
use super::task::{File, Folder, Load, Look, Place, Seen, staged};
use super::values::Unfit;
use super::{dnsmasq, mail, nginx};

/// A service, its program, and how it takes its configuration.
#[derive(Debug)]
pub struct Managed {
    /// Which one.
    pub service: Service,
    /// The systemd unit.
    pub unit: &'static str,
    /// The programs that it cannot do without, as they are reported.
    pub programs: &'static [&'static str],
    /// What its files depend on; none while there is nothing to do for it.
    pub looks: fn(&RawSnapshot, &BootFacts) -> Result<Option<Look>, Cannot>,
    /// What a site would have to say for that, if it does not.
    idle: fn(&RawSnapshot) -> Option<String>,
    /// What stands in its files.
    pub wants: fn(&RawSnapshot, &BootFacts, &Seen) -> Result<Wanted, Cannot>,
    /// The file that its program tests before it is replaced, and how, less the file's name (SVC-5).
    test: Option<(&'static str, &'static [&'static str])>,
    /// What has to succeed once its files are in their places; also when they are put back.
    pub settles: &'static [&'static [&'static str]],
    /// How it takes its files, if those at these places have changed.
    pub load: fn(&[Place]) -> Load,
    /// What it is told after that; whether it has heard it does not matter.
    pub after: Option<&'static [&'static str]>,
    /// It runs while there is something to do for it, and not otherwise (MAIL-3). Others are as the host's administrator has them.
    pub is_switched: bool,
}

/// What a service should have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Its files, the main one first.
    pub files: Vec<File>,
    /// Folders that it needs besides.
    pub folders: Vec<Folder>,
    /// What of the snapshot is not in them, and why.
    pub lacking: Vec<String>,
}

/// Why a service's files cannot be made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Cannot {
    /// The snapshot lacks something.
    #[error("the snapshot cannot be read: {0}")]
    Part(#[from] SnapshotPartError),
    /// A value of the snapshot would change more than its own place.
    #[error("{0}")]
    Value(#[from] Unfit),
    /// A template of ours.
    #[error("cannot render the template {0}: {1}")]
    Template(&'static str, String),
}

/// All of them, in the order in which they are brought into force.
pub const MANAGED: &[Managed] = &[
    Managed {
        service: Service::Nginx,
        unit: "nginx.service",
        programs: &["nginx"],
        looks: nginx::looks,
        idle: |_| None,
        wants: nginx::wants,
        test: Some((nginx::PATH, &["nginx", "-q", "-t", "-c"])),
        settles: &[],
        load: |_| Load::Reload,
        after: None,
        is_switched: false,
    },
    Managed {
        service: Service::Dnsmasq,
        unit: "dnsmasq.service",
        programs: &["dnsmasq"],
        looks: dnsmasq::looks,
        idle: dnsmasq::idle,
        wants: dnsmasq::wants,
        test: Some((dnsmasq::PATH, &["dnsmasq", "--test", "-C"])),
        settles: &[],
        load: |changed| {
            let main = changed.iter().any(|place| place.path == dnsmasq::PATH);
            if main { Load::Restart } else { Load::Hangup }
        },
        after: None,
        is_switched: false,
    },
    Managed {
        service: Service::Opendkim,
        unit: "opendkim.service",
        programs: &[],
        looks: |snapshot, facts| mail::looks(snapshot, facts, mail::opendkim),
        idle: |_| None,
        wants: |snapshot, facts, seen| {
            mail::wants(snapshot, facts, seen, Service::Opendkim, mail::opendkim)
        },
        // It reads its tables as well, so they have to be there.
        test: None,
        settles: &[&["opendkim", "-n"]],
        load: |_| Load::Restart,
        after: None,
        is_switched: true,
    },
    Managed {
        service: Service::Dovecot,
        unit: "dovecot.service",
        programs: &[],
        looks: |snapshot, facts| mail::looks(snapshot, facts, mail::dovecot),
        idle: |_| None,
        wants: |snapshot, facts, seen| {
            mail::wants(snapshot, facts, seen, Service::Dovecot, mail::dovecot)
        },
        test: Some(("/etc/dovecot/dovecot.conf", &["doveconf", "-n", "-c"])),
        settles: &[],
        load: |_| Load::Command,
        after: Some(&["doveadm", "auth", "cache", "flush"]),
        is_switched: true,
    },
    Managed {
        service: Service::Postfix,
        unit: "postfix.service",
        // It hands mail to the two others.
        programs: &["postfix", "dovecot", "opendkim"],
        looks: |snapshot, facts| mail::looks(snapshot, facts, mail::postfix),
        idle: |_| None,
        wants: |snapshot, facts, seen| {
            mail::wants(snapshot, facts, seen, Service::Postfix, mail::postfix)
        },
        test: None,
        settles: &[
            &["postmap", "-F", "hash:/etc/postfix/sni_map"],
            &["postfix", "check"],
        ],
        load: |_| Load::Command,
        after: None,
        is_switched: true,
    },
    Managed {
        service: Service::MailHelper,
        unit: "opensource-mail-helper.service",
        // It is no program but a folder of its own.
        programs: &[],
        looks: |snapshot, facts| mail::looks(snapshot, facts, mail::helper),
        idle: |_| None,
        wants: |snapshot, facts, seen| {
            mail::wants(snapshot, facts, seen, Service::MailHelper, mail::helper)
        },
        test: None,
        settles: &[],
        load: |_| Load::Restart,
        after: None,
        is_switched: true,
    },
];

impl Managed {
    /// The entry of a service.
    pub fn of(service: Service) -> &'static Self {
        let found = MANAGED.iter().find(|managed| managed.service == service);
        found.expect("a test holds that each service has an entry")
    }

    /// Why there is nothing to do for it, where that is the site's doing.
    pub fn idle(&self, snapshot: Option<&RawSnapshot>) -> Option<String> {
        (self.idle)(snapshot?)
    }

    /// The command that finds out whether the program takes its main file, if that is among those that are staged.
    pub fn test_of(&self, changed: &[File]) -> Option<Vec<String>> {
        let (main, words) = self.test?;
        changed.iter().find(|file| file.path == main)?;
        let words = words.iter().map(|word| (*word).to_owned());
        Some(words.chain([staged(main)]).collect())
    }
}

/// What a template writes. Its values were checked, so they stand there as they are (SVC-7).
pub(super) fn rendered(
    name: &'static str,
    template: &str,
    page: &impl Serialize,
) -> Result<String, Cannot> {
    let fails = |why: String| Cannot::Template(name, why);
    let syntax = SyntaxConfig::builder()
        .trim_blocks(true)
        .lstrip_blocks(true)
        .keep_trailing_newline(true)
        .build();
    let mut environment = Environment::new();
    environment.set_syntax(syntax.map_err(|error| fails(error.to_string()))?);
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    let template = environment.template_from_named_str(name, template);
    template
        .and_then(|template| template.render(Value::from(Serde(page))))
        .map_err(|error| fails(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule SVC-9: an entry is all that a service needs, and each has one.
    #[test]
    fn svc_9_every_service_has_an_entry() {
        for service in Service::ALL {
            assert_eq!(Managed::of(*service).service, *service);
        }
        assert_eq!(MANAGED.len(), Service::ALL.len());
    }
}
