//! The conditions of `pbx-agent`.

use super::{Alert, Kind, Severity};

/// The conditions that the running agent found when it last observed the node.
pub(crate) const HOST_CONDITIONS: &str = "/run/pbx-agent/conditions.json";

pub(crate) const KINDS: &[&Kind] = &[
    &NOT_RUNNING,
    &FROZEN,
    &IDLE,
    &RESTARTING,
    &UNIT_RESTARTING,
    &OPERATION_RUNNING,
    &DISK_FULL,
    &INVALID_CONFIG,
    &STATE_DAMAGED,
    &STATE_UNWRITABLE,
    &RECOVERY_INCOMPLETE,
    &RESTORE_CLEANUP_INCOMPLETE,
    &CLUSTER_REPLACED,
    &FENCED_WITH_PODS,
    &FENCED,
    &K3S_SETTINGS_DIFFER,
    &K3S_DOWN,
    &K3S_NOT_ENABLED,
    &REQUEST_FAILED,
    &ENROLLING,
    &NOT_SYNCED,
    &NO_RELEASE_KEYS,
    &UPDATE_FAILED,
    &DOCUMENT_REJECTED,
    &DOCUMENT_NOT_APPLIED,
    &ADDON_FAILED,
    &ADDON_PENDING,
    &CLUSTER_UPKEEP_FAILED,
    &CLUSTER_UNSETTLED,
    &TOKEN_OUTDATED,
    &RESTART_WAITING,
    &CERTIFICATE_EXPIRING,
    &ENCRYPTION_KEY_UNSTORED,
    &SNAPSHOTS_OVERDUE,
    &SNAPSHOTS_NOT_UPLOADED,
    &SERVER_ID_UNVERIFIED,
    &HOUSEKEEPING_FAILED,
    &DUTY_FAILING,
    &OTHER_PROBLEM,
    &START_PROBLEM,
    &CUSTOM_DATA_DIR,
    &IMAGE_UNIDENTIFIED,
    &EVENTS_UNDELIVERABLE,
];

pub(crate) const NOT_RUNNING: Kind = Kind {
    code: "not_running",
    severity: Severity::Critical,
    alert: Alert::Silence("PbxAgentDown"),
    meaning: "The agent is not running",
    remedy: "See `systemctl status pbx-agent`",
    stops_observing: true,
    ..Kind::DEFAULT
};

pub(crate) const FROZEN: Kind = Kind {
    code: "frozen",
    severity: Severity::Critical,
    alert: Alert::Silence("PbxAgentDown"),
    meaning: "The agent's process exists, but its main loop has stopped",
    remedy: "See `systemctl status pbx-agent`",
    stops_observing: true,
    ..Kind::DEFAULT
};

pub(crate) const IDLE: Kind = Kind {
    code: "idle",
    severity: Severity::Critical,
    alert: Alert::After("PbxAgentIdle", 5),
    meaning: "The agent has stopped contacting the portal until you act",
    remedy: "Correct the cause in `idle_reason`, and restart the agent",
    stops_observing: true,
    is_problem: false,
    ..Kind::DEFAULT
};

pub(crate) const RESTARTING: Kind = Kind {
    code: "restarting",
    severity: Severity::Critical,
    alert: Alert::After("PbxAgentRestarting", 5),
    meaning: "The agent crashed or was killed three times within an hour, most recently in the last 30 minutes",
    remedy: "See `journalctl -u pbx-agent`",
    ..Kind::DEFAULT
};

pub(crate) const UNIT_RESTARTING: Kind = Kind {
    code: "unit_restarting",
    severity: Severity::Critical,
    has_subjects: true,
    alert: Alert::After("PbxAgentRestarting", 5),
    meaning: "k3s crashed three times within an hour, most recently in the last 30 minutes, or keeps exiting at its start",
    remedy: "See `journalctl -u k3s`",
    ..Kind::DEFAULT
};

pub(crate) const OPERATION_RUNNING: Kind = Kind {
    code: "operation_running",
    severity: Severity::Info,
    meaning: "An operation is running",
    remedy: "Wait until the operation ends",
    is_problem: false,
    ..Kind::DEFAULT
};

pub(crate) const DISK_FULL: Kind = Kind {
    code: "disk_full",
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "Less than 10 % and less than 10 GiB is free for k3s, or there is no space for the agent's state",
    remedy: "Free some disk space",
    ..Kind::DEFAULT
};

pub(crate) const INVALID_CONFIG: Kind = Kind {
    code: "invalid_config",
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "`config.yaml` or its `ca_file` is invalid, so the agent's next start would fail",
    remedy: "Correct the file, and run `pbx-agent check`",
    ..Kind::DEFAULT
};

pub(crate) const STATE_DAMAGED: Kind = Kind {
    code: "state_damaged",
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "A file in `/var/lib/pbx-agent` cannot be read",
    remedy: "Check the disk, and see `journalctl -u pbx-agent`",
    ..Kind::DEFAULT
};

pub(crate) const STATE_UNWRITABLE: Kind = Kind {
    code: "state_unwritable",
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "The agent cannot save its state, so it starts no new work",
    remedy: "Make `/var/lib/pbx-agent` writable",
    ..Kind::DEFAULT
};

pub(crate) const RECOVERY_INCOMPLETE: Kind = Kind {
    code: "recovery_incomplete",
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "A restore or rejoin failed, and was not completely undone or cleaned up",
    remedy: "Follow the message",
    ..Kind::DEFAULT
};

pub(crate) const RESTORE_CLEANUP_INCOMPLETE: Kind = Kind {
    code: "restore_cleanup_incomplete",
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "A restore brought back old access credentials or Node objects, and the agent has not deleted them yet",
    remedy: "Remove the obstacle in the message, such as a webhook without a backend; the agent tries again in each cycle",
    ..Kind::DEFAULT
};

pub(crate) const CLUSTER_REPLACED: Kind = Kind {
    code: "cluster_replaced",
    severity: Severity::Critical,
    alert: Alert::After("PbxAgentClusterReplaced", 5),
    meaning: "Another server restored a snapshot, but this server still runs the old cluster",
    remedy: "Choose which of the two clusters to keep, and send `server.rejoin` to the servers of the other cluster",
    ..Kind::DEFAULT
};

pub(crate) const FENCED_WITH_PODS: Kind = Kind {
    code: "fenced_with_pods",
    severity: Severity::Critical,
    alert: Alert::After("PbxAgentClusterReplaced", 5),
    meaning: "Pods still run on this fenced server, and the restored cluster may run the same pods",
    remedy: "Stop the pods, for example with a reboot",
    ..Kind::DEFAULT
};

pub(crate) const FENCED: Kind = Kind {
    code: "fenced",
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "The agent keeps k3s from starting, because another server restored a snapshot",
    remedy: "Send `server.rejoin`",
    ..Kind::DEFAULT
};

pub(crate) const K3S_SETTINGS_DIFFER: Kind = Kind {
    code: "k3s_settings_differ",
    has_subjects: true,
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "A setting or the token of k3s defeats what the portal asked, or the agent cannot read one of k3s's files",
    remedy: "Follow the message",
    ..Kind::DEFAULT
};

pub(crate) const K3S_DOWN: Kind = Kind {
    code: "k3s_down",
    alert: Alert::After("PbxAgentNotReady", 15),
    meaning: "The Kubernetes API does not respond",
    remedy: "See `systemctl status k3s`",
    ..Kind::DEFAULT
};

pub(crate) const K3S_NOT_ENABLED: Kind = Kind {
    code: "k3s_not_enabled",
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "k3s runs, but would not start at boot",
    remedy: "Enable `k3s.service`",
    ..Kind::DEFAULT
};

pub(crate) const REQUEST_FAILED: Kind = Kind {
    code: "request_failed",
    alert: Alert::After("PbxAgentNotReady", 15),
    meaning: "The latest request to the portal failed",
    remedy: "If a self-update has failed, correct that first. Otherwise check the portal and the network path to it",
    ..Kind::DEFAULT
};

pub(crate) const ENROLLING: Kind = Kind {
    code: "enrolling",
    alert: Alert::After("PbxAgentNotReady", 15),
    meaning: "The enrollment is not complete",
    remedy: "See `journalctl -u pbx-agent`",
    ..Kind::DEFAULT
};

pub(crate) const NOT_SYNCED: Kind = Kind {
    code: "not_synced",
    alert: Alert::After("PbxAgentNotReady", 15),
    meaning: "The latest sync failed, or the agent has not synced since it started",
    remedy: "See `journalctl -u pbx-agent`",
    is_problem: false,
    ..Kind::DEFAULT
};

pub(crate) const NO_RELEASE_KEYS: Kind = Kind {
    code: "no_release_keys",
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "The running build trusts no release key, so it rejects every desired state",
    remedy: "Install a build with `PBX_RELEASE_KEYS`",
    is_problem: false,
    ..Kind::DEFAULT
};

pub(crate) const UPDATE_FAILED: Kind = Kind {
    code: "update_failed",
    alert: Alert::After("PbxAgentUpdateFailed", 15),
    meaning: "The agent could not update itself to the required version, or the update was rolled back",
    remedy: "Correct the cause, or publish another release",
    ..Kind::DEFAULT
};

pub(crate) const DOCUMENT_REJECTED: Kind = Kind {
    code: "document_rejected",
    alert: Alert::After("PbxAgentDocumentNotApplied", 30),
    meaning: "The agent rejected the desired state or its release",
    remedy: "Correct the document or the release at the portal",
    is_problem: false,
    ..Kind::DEFAULT
};

pub(crate) const DOCUMENT_NOT_APPLIED: Kind = Kind {
    code: "document_not_applied",
    alert: Alert::After("PbxAgentDocumentNotApplied", 30),
    meaning: "The newest desired state is missing, pending or failing",
    remedy: "See `document` in `pbx-agent status`",
    is_problem: false,
    ..Kind::DEFAULT
};

pub(crate) const ADDON_FAILED: Kind = Kind {
    code: "addon_failed",
    has_subjects: true,
    alert: Alert::After("PbxAgentAddonFailed", 15),
    meaning: "An add-on failed. Only the leader reports it.",
    remedy: "Correct the add-on's options or template",
    ..Kind::DEFAULT
};

pub(crate) const ADDON_PENDING: Kind = Kind {
    code: "addon_pending",
    has_subjects: true,
    alert: Alert::After("PbxAgentAddonFailed", 45),
    meaning: "An add-on is not healthy yet. Only the leader reports it.",
    remedy: "Check the add-on's pods and Helm job",
    is_problem: false,
    ..Kind::DEFAULT
};

pub(crate) const CLUSTER_UPKEEP_FAILED: Kind = Kind {
    code: "cluster_upkeep_failed",
    alert: Alert::After("PbxAgentProblems", 45),
    meaning: "The leader keeps failing to update the Kubernetes role for `edit` access, or to retry Helm jobs",
    remedy: "See `journalctl -u pbx-agent`",
    ..Kind::DEFAULT
};

pub(crate) const CLUSTER_UNSETTLED: Kind = Kind {
    code: "cluster_unsettled",
    alert: Alert::After("PbxAgentProblems", 45),
    meaning: "Parts of the cluster do not work yet after a restore or rejoin",
    remedy: "Check the parts that the message names",
    ..Kind::DEFAULT
};

pub(crate) const TOKEN_OUTDATED: Kind = Kind {
    code: "token_outdated",
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "After `k3s token rotate`, the configuration of k3s still has the old token",
    remedy: "Follow the message",
    ..Kind::DEFAULT
};

pub(crate) const RESTART_WAITING: Kind = Kind {
    code: "restart_waiting",
    alert: Alert::After("PbxAgentProblems", 45),
    meaning: "k3s needs a restart and the maintenance window is open, but the agent had to postpone the restart",
    remedy: "Follow the message",
    ..Kind::DEFAULT
};

pub(crate) const CERTIFICATE_EXPIRING: Kind = Kind {
    code: "certificate_expiring",
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "A k3s certificate expires within 30 days",
    remedy: "Restart k3s, which renews all certificates except its CAs",
    ..Kind::DEFAULT
};

pub(crate) const ENCRYPTION_KEY_UNSTORED: Kind = Kind {
    code: "encryption_key_unstored",
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "Secrets are encrypted with a key that is not in the datastore or its snapshots",
    remedy: "Follow the message",
    ..Kind::DEFAULT
};

pub(crate) const SNAPSHOTS_OVERDUE: Kind = Kind {
    code: "snapshots_overdue",
    alert: Alert::After("PbxAgentProblems", 45),
    meaning: "k3s has missed its scheduled snapshots",
    remedy: "See `journalctl -u k3s`",
    ..Kind::DEFAULT
};

pub(crate) const SNAPSHOTS_NOT_UPLOADED: Kind = Kind {
    code: "snapshots_not_uploaded",
    alert: Alert::After("PbxAgentProblems", 45),
    meaning: "The last scheduled snapshot is not in the bucket after ten minutes, or the bucket cannot be read",
    remedy: "Check the bucket and its keys, and see `journalctl -u k3s`",
    ..Kind::DEFAULT
};

pub(crate) const SERVER_ID_UNVERIFIED: Kind = Kind {
    code: "server_id_unverified",
    alert: Alert::After("PbxAgentProblems", 45),
    meaning: "The cloud's metadata service is down, so the agent cannot detect that its disk was cloned to another server",
    remedy: "Check `metadata_url`, or set `server_id`",
    ..Kind::DEFAULT
};

pub(crate) const HOUSEKEEPING_FAILED: Kind = Kind {
    code: "housekeeping_failed",
    alert: Alert::After("PbxAgentProblems", 45),
    meaning: "The agent cannot reach systemd, clean up after an operation, or save data that a later operation needs",
    remedy: "Follow the message",
    ..Kind::DEFAULT
};

pub(crate) const DUTY_FAILING: Kind = Kind {
    code: "duty_failing",
    has_subjects: true,
    alert: Alert::After("PbxAgentProblems", 15),
    meaning: "Recurring work, such as renewing the leader's Lease, keeps failing or hangs",
    remedy: "Correct the cause of its last error",
    ..Kind::DEFAULT
};

pub(crate) const OTHER_PROBLEM: Kind = Kind {
    code: "other_problem",
    alert: Alert::After("PbxAgentProblems", 45),
    meaning: "The agent reports a problem that has no code of its own, such as an overdue task",
    remedy: "See `journalctl -u pbx-agent`",
    ..Kind::DEFAULT
};

pub(crate) const START_PROBLEM: Kind = Kind {
    code: "start_problem",
    severity: Severity::Info,
    meaning: "The agent found a problem when it started, such as a damaged file that it replaced",
    remedy: "None; it is listed until the next start",
    ..Kind::DEFAULT
};

pub(crate) const CUSTOM_DATA_DIR: Kind = Kind {
    code: "custom_data_dir",
    severity: Severity::Info,
    meaning: "k3s has its own `data-dir`, so the agent cannot restore or rejoin this server",
    remedy: "Mount the directory at `/var/lib/rancher/k3s` instead",
    ..Kind::DEFAULT
};

pub(crate) const IMAGE_UNIDENTIFIED: Kind = Kind {
    code: "image_unidentified",
    severity: Severity::Info,
    meaning: "The agent cannot identify the booted operating system image. Only image upgrades need that.",
    remedy: "Boot a unified kernel image with systemd-boot",
    ..Kind::DEFAULT
};

pub(crate) const EVENTS_UNDELIVERABLE: Kind = Kind {
    code: "events_undeliverable",
    severity: Severity::Info,
    meaning: "The portal rejected events of an operation",
    remedy: "None; the agent keeps the events for 30 days",
    ..Kind::DEFAULT
};
