//! Lends each part the state and the other parts that it needs. A part has only references, so it
//! is built for each use.

use super::Node;
use crate::host::backups::Backups;
use crate::host::bucket::Buckets;
use crate::host::diagnose::Diagnostics;
use crate::host::drain::Drain;
use crate::host::first_start::FirstStart;
use crate::host::k3s::log::K3sLog;
use crate::host::k3s::review::Review;
use crate::host::k3s::service::Service;
use crate::host::k3s::setup::Setup;
use crate::host::monitor::Monitor;
use crate::host::recovery::checkpoint::Checkpoints;
use crate::host::recovery::cleanup::Cleanup;
use crate::host::recovery::fence::Fence;
use crate::host::recovery::leave::MemberRemoval;
use crate::host::recovery::peers::Peers;
use crate::host::recovery::rejoin::Rejoin;
use crate::host::recovery::restore::Restore;
use crate::host::recovery::saved_nodes::SavedNodes;
use crate::host::recovery::undo::Undo;
use crate::host::recovery::verification::Verification;
use crate::host::restarts::RestartCounter;
use crate::host::updates::upgrade::Upgrade;

impl Node<'_> {
    pub(super) fn buckets(&self) -> Buckets<'_> {
        Buckets {
            secrets: &self.0.credentials,
            downloads: &self.0.downloads,
        }
    }

    pub(super) fn k3s_log(&self) -> K3sLog<'_> {
        K3sLog {
            root: &self.0.root,
            secrets: &self.0.credentials,
            k3s: &self.0.k3s,
        }
    }

    pub(super) fn service(&self) -> Service<'_> {
        Service {
            name: &self.0.name,
            problems: &self.0.problems,
            units: &self.0.units,
            k3s: &self.0.k3s,
            cluster: &self.0.cluster,
            k3s_log: self.k3s_log(),
        }
    }

    pub(super) fn setup(&self) -> Setup<'_> {
        Setup {
            name: &self.0.name,
            secrets: &self.0.credentials,
            k3s: &self.0.k3s,
            datastore: &self.0.datastore,
            service: self.service(),
            review: self.review(),
        }
    }

    pub(super) fn review(&self) -> Review<'_> {
        Review {
            name: &self.0.name,
            secrets: &self.0.credentials,
            k3s: &self.0.k3s,
            datastore: &self.0.datastore,
        }
    }

    pub(super) fn first_start(&self) -> FirstStart<'_> {
        FirstStart {
            state_dir: self.0.state_dir,
            began_at: &self.0.first_start_at,
            datastore: &self.0.datastore,
            setup: self.setup(),
            service: self.service(),
            checkpoints: self.checkpoints(),
        }
    }

    pub(super) fn restart_counter(&self) -> RestartCounter<'_> {
        RestartCounter {
            root: &self.0.root,
            problems: &self.0.problems,
            units: &self.0.units,
            datastore: &self.0.datastore,
            k3s_log: self.k3s_log(),
            checkpoints: self.checkpoints(),
        }
    }

    pub(super) fn checkpoints(&self) -> Checkpoints<'_> {
        Checkpoints {
            root: &self.0.root,
            state_dir: self.0.state_dir,
            k3s: &self.0.k3s,
            datastore: &self.0.datastore,
            service: self.service(),
        }
    }

    pub(super) fn peers(&self) -> Peers<'_> {
        Peers {
            root: &self.0.root,
            name: &self.0.name,
            k3s: &self.0.k3s,
            datastore: &self.0.datastore,
            cluster: &self.0.cluster,
            service: self.service(),
        }
    }

    pub(super) fn fence(&self) -> Fence<'_> {
        Fence {
            root: &self.0.root,
            units: &self.0.units,
            datastore: &self.0.datastore,
            service: self.service(),
            checkpoints: self.checkpoints(),
            peers: self.peers(),
        }
    }

    pub(super) fn saved_nodes(&self) -> SavedNodes<'_> {
        SavedNodes {
            root: &self.0.root,
            name: &self.0.name,
            cluster: &self.0.cluster,
            peers: self.peers(),
        }
    }

    pub(super) fn cleanup(&self) -> Cleanup<'_> {
        Cleanup {
            root: &self.0.root,
            name: &self.0.name,
            problems: &self.0.problems,
            units: &self.0.units,
            datastore: &self.0.datastore,
            cluster: &self.0.cluster,
            checkpoints: self.checkpoints(),
            peers: self.peers(),
            saved_nodes: self.saved_nodes(),
        }
    }

    pub(super) fn removal(&self) -> MemberRemoval<'_> {
        MemberRemoval {
            root: &self.0.root,
            k3s: &self.0.k3s,
            datastore: &self.0.datastore,
            service: self.service(),
            peers: self.peers(),
        }
    }

    pub(super) fn restore(&self) -> Restore<'_> {
        Restore {
            k3s: &self.0.k3s,
            datastore: &self.0.datastore,
            buckets: self.buckets(),
            service: self.service(),
            checkpoints: self.checkpoints(),
            peers: self.peers(),
        }
    }

    pub(super) fn rejoin(&self) -> Rejoin<'_> {
        Rejoin {
            root: &self.0.root,
            name: &self.0.name,
            secrets: &self.0.credentials,
            k3s: &self.0.k3s,
            datastore: &self.0.datastore,
            service: self.service(),
            checkpoints: self.checkpoints(),
            peers: self.peers(),
            removal: self.removal(),
            saved_nodes: self.saved_nodes(),
        }
    }

    pub(super) fn undo(&self) -> Undo<'_> {
        Undo {
            root: &self.0.root,
            name: &self.0.name,
            units: &self.0.units,
            k3s: &self.0.k3s,
            datastore: &self.0.datastore,
            service: self.service(),
            checkpoints: self.checkpoints(),
            peers: self.peers(),
            removal: self.removal(),
        }
    }

    pub(super) fn verification(&self) -> Verification<'_> {
        Verification {
            state_dir: self.0.state_dir,
            name: &self.0.name,
            problems: &self.0.problems,
            k3s: &self.0.k3s,
            cluster: &self.0.cluster,
            datastore: &self.0.datastore,
            service: self.service(),
            checkpoints: self.checkpoints(),
            peers: self.peers(),
            fence: self.fence(),
            saved_nodes: self.saved_nodes(),
        }
    }

    pub(super) fn backups(&self) -> Backups<'_> {
        Backups {
            name: &self.0.name,
            k3s: &self.0.k3s,
            datastore: &self.0.datastore,
            cluster: &self.0.cluster,
            private_ca: self.0.private_ca.as_ref(),
            buckets: self.buckets(),
            k3s_log: self.k3s_log(),
        }
    }

    pub(super) fn upgrade(&self) -> Upgrade<'_> {
        Upgrade {
            root: &self.0.root,
            state_dir: self.0.state_dir,
            name: &self.0.name,
            units: &self.0.units,
            slots: &self.0.slots,
            cluster: &self.0.cluster,
        }
    }

    pub(super) fn drain(&self) -> Drain<'_> {
        Drain {
            state_dir: self.0.state_dir,
            cluster: &self.0.cluster,
        }
    }

    pub(super) fn monitor(&self) -> Monitor<'_> {
        Monitor {
            root: &self.0.root,
            problems: &self.0.problems,
            k3s: &self.0.k3s,
            state: &self.0.monitor_state,
            buckets: self.buckets(),
            k3s_log: self.k3s_log(),
        }
    }

    pub(super) fn diagnostics(&self) -> Diagnostics<'_> {
        Diagnostics {
            root: &self.0.root,
            agent_version: &self.0.agent_version,
            units: &self.0.units,
            slots: &self.0.slots,
            cluster: &self.0.cluster,
        }
    }
}
