//! The released table of managed services.

use protocol::checkin::{RawSnapshot, Service};

use super::checkin::{HostState, InspectRequest};
use crate::checkin::facts::BootFacts;
use crate::checkin::services::{DesiredFiles, RenderError};
use crate::checkin::task::{File, FileReplacement, Load};
use crate::internal::checkin as internal;

/// Describes how to render, test and load one service's configuration.
#[derive(Debug)]
pub struct ManagedService {
    pub service: Service,
    /// The systemd unit.
    pub unit: &'static str,
    /// The binaries that the service requires, by the names used in reports.
    pub programs: &'static [&'static str],
    /// Returns the inputs that the files depend on, or `None` if the service has nothing to do.
    pub looks: fn(&RawSnapshot, &BootFacts) -> Result<Option<InspectRequest>, RenderError>,
    /// Renders the service's files.
    pub wants: fn(&RawSnapshot, &BootFacts, &HostState) -> Result<DesiredFiles, RenderError>,
    /// Commands that must succeed once the files are at their final paths. They also run after a
    /// rollback.
    pub settles: &'static [&'static [&'static str]],
    /// Selects the reload method, given the files that changed.
    pub load: fn(&[FileReplacement]) -> Load,
    /// A command to run after loading. Its failure is ignored.
    pub after: Option<&'static [&'static str]>,
    /// Whether the agent enables and disables the service as needed (MAIL-3). Other services are
    /// left as the administrator set them.
    pub is_switched: bool,
    successor: &'static internal::ManagedService,
}

/// All managed services, in the order in which they are applied.
pub const MANAGED: &[ManagedService] = &[
    entry::<0>(),
    entry::<1>(),
    entry::<2>(),
    entry::<3>(),
    entry::<4>(),
    entry::<5>(),
];

/// The index is a constant because function pointers cannot capture it.
const fn entry<const INDEX: usize>() -> ManagedService {
    let successor = &internal::MANAGED[INDEX];
    ManagedService {
        service: successor.service,
        unit: successor.unit,
        programs: successor.programs,
        looks: |snapshot, facts| {
            Ok((internal::MANAGED[INDEX].inputs)(snapshot, facts)?.map(Into::into))
        },
        wants: |snapshot, facts, state| {
            (internal::MANAGED[INDEX].render)(snapshot, facts, &state.clone().into())
        },
        settles: successor.post_replace,
        load: successor.load,
        after: successor.after,
        is_switched: successor.is_switched,
        successor,
    }
}

impl ManagedService {
    /// Looks up a service's entry.
    pub fn of(service: Service) -> &'static Self {
        let entry = MANAGED.iter().find(|managed| managed.service == service);
        entry.expect("every service has an entry")
    }

    /// The reason why the service has nothing to do, if the site's settings are the cause.
    pub fn idle(&self, snapshot: Option<&RawSnapshot>) -> Option<String> {
        self.successor.idle(snapshot)
    }

    /// The command that tests the staged main file; `None` if that file is unchanged or the service
    /// has no such test.
    pub fn test_command(&self, changed: &[File]) -> Option<Vec<String>> {
        self.successor.test_command(changed)
    }
}
