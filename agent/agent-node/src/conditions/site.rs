//! The conditions of `opensource-agent`.

use super::{Alert, Kind, Severity};

pub(crate) const KINDS: &[&Kind] = &[
    &NOT_RUNNING,
    &CHECK_IN_FAILED,
    &SERVICE_DOWN,
    &SERVICE_RESTARTING,
    &CERTIFICATE_EXPIRED,
    &UDP_LIMIT_REACHED,
    &CHANGE_NOT_APPLIED,
    &NOT_APPLIED_YET,
    &VOLUME_FAILED,
    &DUTY_FAILING,
    &OLD_NGINX_WORKERS,
    &DAEMONS_UNKNOWN,
    &NOTICE,
];

pub(crate) const NOT_RUNNING: Kind = Kind {
    code: "not_running",
    severity: Severity::Critical,
    alert: Alert::Silence("OpensourceAgentDown"),
    meaning: "No run of the agent has finished recently",
    remedy: "See `systemctl status opensource-agent.timer opensource-agent.service`",
    stops_observing: true,
    ..Kind::DEFAULT
};

pub(crate) const CHECK_IN_FAILED: Kind = Kind {
    code: "check_in_failed",
    alert: Alert::After("OpensourceAgentCheckInFails", 15),
    meaning: "The agent's last run failed",
    remedy: "Check the settings, the Manager and the network path to it",
    ..Kind::DEFAULT
};

pub(crate) const SERVICE_DOWN: Kind = Kind {
    code: "service_down",
    has_subjects: true,
    severity: Severity::Critical,
    alert: Alert::After("OpensourceAgentServiceFailed", 5),
    meaning: "A daemon that the site needs is down, or fails its health check",
    remedy: "See `systemctl status` of the daemon",
    ..Kind::DEFAULT
};

pub(crate) const SERVICE_RESTARTING: Kind = Kind {
    code: "service_restarting",
    has_subjects: true,
    severity: Severity::Critical,
    alert: Alert::After("OpensourceAgentServiceFailed", 5),
    meaning: "A daemon crashed three times within an hour, most recently in the last 30 minutes, or keeps exiting at its start",
    remedy: "See the daemon's journal",
    ..Kind::DEFAULT
};

pub(crate) const CERTIFICATE_EXPIRED: Kind = Kind {
    code: "certificate_expired",
    has_subjects: true,
    severity: Severity::Critical,
    alert: Alert::After("OpensourceAgentCertificateExpired", 5),
    meaning: "A daemon serves a certificate that has expired",
    remedy: "Renew the certificate",
    ..Kind::DEFAULT
};

pub(crate) const UDP_LIMIT_REACHED: Kind = Kind {
    code: "udp_limit_reached",
    alert: Alert::After("OpensourceAgentUdpLimitReached", 5),
    meaning: "Within the last 15 minutes, nginx dropped datagrams of new clients at its limit of UDP sessions",
    remedy: "If the clients are legitimate, shorten their sessions with the setting in the message",
    ..Kind::DEFAULT
};

pub(crate) const CHANGE_NOT_APPLIED: Kind = Kind {
    code: "change_not_applied",
    has_subjects: true,
    alert: Alert::After("OpensourceAgentChangeNotApplied", 15),
    meaning: "A daemon runs, but all or part of its configuration was not applied",
    remedy: "Remove the cause that the message names. The agent retries by itself; to retry at once, run `opensource-agent retry`",
    ..Kind::DEFAULT
};

pub(crate) const NOT_APPLIED_YET: Kind = Kind {
    code: "not_applied_yet",
    has_subjects: true,
    alert: Alert::After("OpensourceAgentChangeNotApplied", 15),
    meaning: "A daemon has never received its configuration",
    remedy: "See `journalctl -u opensource-agent`",
    ..Kind::DEFAULT
};

pub(crate) const VOLUME_FAILED: Kind = Kind {
    code: "volume_failed",
    has_subjects: true,
    alert: Alert::After("OpensourceAgentVolumeFailed", 15),
    meaning: "A volume could not be set up",
    remedy: "Correct the mount or path that the message names",
    ..Kind::DEFAULT
};

pub(crate) const DUTY_FAILING: Kind = Kind {
    code: "duty_failing",
    has_subjects: true,
    alert: Alert::After("OpensourceAgentDutyFailing", 5),
    meaning: "Recurring work, such as storing the state or removing old mailboxes, has failed three times in a row",
    remedy: "Remove the cause that the message names. The agent keeps trying",
    ..Kind::DEFAULT
};

pub(crate) const OLD_NGINX_WORKERS: Kind = Kind {
    code: "old_nginx_workers",
    alert: Alert::After("OpensourceAgentOldNginxWorkers", 45),
    meaning: "Long connections keep more than 20 old nginx workers in memory",
    remedy: "Set `worker_shutdown_timeout` in `/etc/opensource-agent/nginx.conf`, or `udp_timeout` if UDP sessions keep them",
    is_problem: false,
    ..Kind::DEFAULT
};

pub(crate) const DAEMONS_UNKNOWN: Kind = Kind {
    code: "daemons_unknown",
    severity: Severity::Info,
    meaning: "`status` cannot query systemd",
    remedy: "Run `status` as root, on a host with D-Bus",
    ..Kind::DEFAULT
};

pub(crate) const NOTICE: Kind = Kind {
    code: "notice",
    severity: Severity::Info,
    meaning: "`status` shows a warning, such as a secret in `/etc/environment`",
    remedy: "None",
    is_problem: false,
    ..Kind::DEFAULT
};
