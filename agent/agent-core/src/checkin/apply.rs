//! Applies one service's configuration, and rolls it back on failure (SVC-2, SVC-5, SVC-6).
//!
//! ```text
//! scan ─► stage ─► test ─► replace ─► post-replace ─► load ─► applied
//!           └────────┴─► unchanged  └───┴───────────────┴─► roll back ─► post-replace ─► load ─► unchanged
//! ```
//!
//! The post-replace commands need the files at their final paths: they build lookup tables, and
//! some services can only test their files there.
//!
//! A service that the operator keeps down goes through the same steps, but its host does not load
//! it.
//!
//! An nginx that lacks workers keeps its new files, because a rollback would only add old workers
//! (SVC-19).
//!
//! While a failed change waits for its next attempt, the daemon is still checked, and kept running
//! with the installed files.
//!
//! The paths are persisted before any file is replaced. A run that finds this rollback record first
//! rolls back all of the files, however far the interrupted apply had progressed, and then
//! continues normally.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use protocol::checkin::snapshot::RawSnapshot;
use protocol::checkin::{LastApply, Service};
use protocol::hash::Sha256Hex;

use super::backoff::Backoff;
use super::dnsmasq;
use super::durable::Work;
use super::facts::BootFacts;
use super::host_task::{HostState, InspectRequest, Task, TaskOutput};
use super::installed::Installed;
use super::local_settings::LocalSettings;
use super::mail::{certificate_warnings, health_probe, probes_after_loading};
use super::managed::ManagedService;
use super::nginx::workers::MissingWorkers;
use super::nginx::{old_workers_warning, udp_limit_problem};
use super::probe::Probe;
use super::render::DesiredFiles;
use super::task::{DirectorySpec, File, FileReplacement, Load};
use super::unit::{Activity, Suspension};
use crate::machine::TaskFailure;

/// The maximum length of a failure's detail in a report, in characters.
const DETAIL_CHARS_MAX: usize = 2_000;

/// The start of each service's main file.
pub const MANAGED_HEADER: &str = "# Written by opensource-agent";

/// What a run has found out about a service, beyond its stored result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Findings {
    /// A message for each expired certificate that it serves, by file.
    pub expired_certificates: BTreeMap<String, String>,
    /// The message if nginx has reached its limit of UDP sessions.
    pub udp_limit: Option<String>,
    /// nginx loses traffic, although its unit is active.
    pub lacks_workers: bool,
    /// Those certificates and that limit are the only reasons for its `failure`.
    pub is_otherwise_applied: bool,
    /// Its current problems, while the stored result describes a change that waits.
    pub problems_while_waiting: Option<String>,
    /// The next attempt waits until the operator has started the daemon.
    pub awaits_start: bool,
    /// The installed main file is the agent's.
    pub has_own_files: bool,
}

/// Content that failed in an earlier attempt.
#[derive(Debug, Clone, Copy)]
pub(super) struct FailedContent {
    pub(super) hash: Sha256Hex,
    pub(super) attempt: NextAttempt,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextAttempt {
    Delayed,
    Due,
    /// The operator has run `retry`.
    Requested,
}

/// An apply in progress for one service.
#[derive(Debug)]
pub(super) struct Apply {
    managed: &'static ManagedService,
    step: Step,
    /// The files that differ from their desired state.
    changed: Vec<File>,
    replacements: Vec<FileReplacement>,
    /// A hash of all desired files, used to delay retries of the same content.
    content_hash: Sha256Hex,
    /// The parts of the snapshot that were left out, each with the reason.
    skipped: Vec<String>,
    /// Conditions to report that are no failure.
    warnings: Vec<String>,
    /// The operator's files that are merged into the service's.
    local_files: Vec<&'static str>,
    /// The operator's settings change, and only a restart shows whether they work.
    needs_restart: bool,
    suspension: Option<Suspension>,
    /// The first error.
    error: Option<String>,
    /// True if the service is running and enabled, or if the agent does not manage that.
    is_on: bool,
    /// The persisted state has the service as enabled for the mail claim.
    is_claimed: bool,
    /// `None` in a rollback of an earlier run's apply.
    installed: Option<Installed>,
    /// The new files need postsrsd, but it has not survived its restart.
    has_lost_postsrsd: bool,
    was_loaded: bool,
    has_failed_restart: bool,
    has_failed_enabling: bool,
    /// Why the previous files are not in use.
    rollback_error: Option<String>,
    failed_content: Option<FailedContent>,
    /// The files differ from their desired state, but their next attempt is not due.
    is_waiting: bool,
    has_own_files: bool,
    expired_certificates: BTreeMap<String, String>,
    udp_limit: Option<String>,
    missing_workers: Option<MissingWorkers>,
    has_reloaded_for_workers: bool,
    /// Directories that are missing or have the wrong owner or mode.
    directories: Vec<DirectorySpec>,
    /// The steps that follow once the service runs with its files. Their failure causes no
    /// rollback.
    follow_ups: VecDeque<Step>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Inspect(InspectRequest),
    /// Removes staged and backup files left by an interrupted run. They could be mistaken for this
    /// run's backups, and may contain secrets.
    Sweep(Vec<FileReplacement>),
    CreateDirectories,
    Stage,
    Test,
    Replace,
    /// Runs the post-replace command with this index.
    PostReplace(usize),
    Load,
    Enable,
    /// Corrects the leases, given the names of removed hosts.
    ReleaseLeases(BTreeSet<String>),
    /// Reloads nginx with the installed files, so that it starts these workers.
    ReloadForWorkers(MissingWorkers),
    /// Checks that the running service works.
    Verify(Probe),
    RollBack,
    /// Runs the post-replace commands on the restored files.
    PostReplaceAgain(usize),
    LoadAgain,
    Clear,
}

/// The work that is left when an apply ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RemainingWork {
    Nothing,
    /// The staged and backup files must be removed.
    Cleanup,
    /// The rollback has failed, and the next run continues it.
    Rollback,
}

/// The state of an apply after a step.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Running,
    /// These files are about to be replaced. The caller must persist them before the next step.
    WillReplace(Vec<FileReplacement>),
    /// The service is about to be enabled. The caller must persist that, so that a later run can
    /// disable it.
    WillEnable,
    /// The apply has finished. If `needs_cleanup` is set, its staged and backup files must be
    /// removed, but only after the outcome is persisted: a rollback with some backups missing would
    /// restore only part of the old files.
    Finished {
        outcome: Box<ApplyOutcome>,
        needs_cleanup: bool,
    },
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ApplyOutcome {
    pub(super) last: LastApply,
    pub(super) detail: Option<String>,
    /// All problems for the log, if they do not fit into `detail`.
    pub(super) overflow: Vec<String>,
    /// Whether an error occurred. Skipped entries alone do not count: the rest is applied, and its
    /// drift is corrected as usual.
    pub(super) has_failed: bool,
    pub(super) content_hash: Sha256Hex,
    /// The files that were replaced successfully.
    pub(super) replaced: Vec<String>,
    /// The rollback failed; the next run continues it.
    pub(super) rollback_incomplete: bool,
    pub(super) is_suspended: bool,
    /// The change was not attempted, because it failed earlier.
    pub(super) is_waiting: bool,
    /// The schedule for the next attempt; `None` if every run repeats the step that failed.
    pub(super) backoff: Option<Backoff>,
    pub(super) findings: Findings,
    /// The record to persist; `None` if it stays as it is.
    pub(super) installed: Option<Installed>,
    /// Mail waits until another apply has configured Postfix without postsrsd.
    pub(super) has_lost_postsrsd: bool,
}

impl ApplyOutcome {
    /// The outcome for a service without files: either it has nothing to do, or rendering failed
    /// with `error`.
    pub(super) fn without_files(error: Option<String>) -> Self {
        let last = match error {
            None => LastApply::Success,
            Some(_) => LastApply::Failure,
        };
        Self {
            last,
            has_failed: error.is_some(),
            content_hash: Sha256Hex::of(error.as_deref().unwrap_or_default().as_bytes()),
            detail: error,
            overflow: Vec::new(),
            replaced: Vec::new(),
            rollback_incomplete: false,
            is_suspended: false,
            is_waiting: false,
            backoff: None,
            findings: Findings::default(),
            installed: None,
            has_lost_postsrsd: false,
        }
    }
}

/// A detail that ends with `suffix`, within the limit of its length.
pub(super) fn with_suffix(detail: Option<&str>, suffix: &str) -> String {
    let chars_max = DETAIL_CHARS_MAX.saturating_sub(suffix.chars().count() + "; ".len());
    match detail {
        Some(detail) => format!("{detail:.chars_max$}; {suffix}"),
        None => suffix.to_owned(),
    }
}

impl Apply {
    pub(super) fn begin(
        managed: &'static ManagedService,
        request: InspectRequest,
        is_running: bool,
        is_claimed: bool,
    ) -> Self {
        Self {
            managed,
            step: Step::Inspect(request),
            changed: Vec::new(),
            replacements: Vec::new(),
            content_hash: Sha256Hex::of(b""),
            skipped: Vec::new(),
            warnings: Vec::new(),
            local_files: Vec::new(),
            needs_restart: false,
            suspension: None,
            error: None,
            is_on: !managed.is_switched || is_running && is_claimed,
            is_claimed,
            installed: None,
            has_lost_postsrsd: false,
            was_loaded: false,
            has_failed_restart: false,
            has_failed_enabling: false,
            rollback_error: None,
            failed_content: None,
            is_waiting: false,
            has_own_files: false,
            expired_certificates: BTreeMap::new(),
            udp_limit: None,
            missing_workers: None,
            has_reloaded_for_workers: false,
            directories: Vec::new(),
            follow_ups: VecDeque::new(),
        }
    }

    pub(super) fn with_failed_content(self, failed_content: Option<FailedContent>) -> Self {
        Self {
            failed_content,
            ..self
        }
    }

    pub(super) fn with_installed(self, installed: Installed) -> Self {
        Self {
            installed: Some(installed),
            ..self
        }
    }

    /// `None` unless the desired files have failed before. Valid after the comparison.
    fn next_attempt(&self) -> Option<NextAttempt> {
        let failed = self.failed_content?;
        (failed.hash == self.content_hash).then_some(failed.attempt)
    }

    /// Whether the service has failed to start with the installed, desired files, and the next
    /// attempt is not due.
    pub(super) fn is_enabling_delayed(&self) -> bool {
        self.next_attempt() == Some(NextAttempt::Delayed)
            && self.changed.is_empty()
            && !self.is_waiting
    }

    fn must_wait(&self) -> bool {
        match self.next_attempt() {
            Some(NextAttempt::Delayed) => true,
            // Only a restart shows whether the files work now. Installing them untested could make
            // the operator's start fail.
            Some(NextAttempt::Due) => {
                self.suspension.is_some() && self.load_method() == Load::Restart
            }
            Some(NextAttempt::Requested) | None => false,
        }
    }

    /// The findings of the inspection. Valid after the comparison.
    pub(super) fn findings(&self) -> Findings {
        Findings {
            expired_certificates: self.expired_certificates.clone(),
            udp_limit: self.udp_limit.clone(),
            lacks_workers: self.missing_workers.is_some(),
            awaits_start: self.is_waiting && self.next_attempt() == Some(NextAttempt::Due),
            has_own_files: self.has_own_files,
            ..Findings::default()
        }
    }

    fn load_method(&self) -> Load {
        if self.needs_restart {
            Load::Restart
        } else {
            (self.managed.load)(&self.replacements)
        }
    }

    /// Rolls back an apply that an earlier run left unfinished.
    pub(super) fn resume_rollback(
        managed: &'static ManagedService,
        replacements: Vec<FileReplacement>,
        is_claimed: bool,
        last: LastApply,
    ) -> Self {
        let error = match last {
            LastApply::Failure => "an earlier change failed",
            LastApply::Success | LastApply::Unknown => {
                "the agent was interrupted while replacing the files"
            }
        };
        Self {
            step: Step::RollBack,
            replacements,
            error: Some(error.to_owned()),
            was_loaded: true,
            ..Self::begin(managed, InspectRequest::default(), true, is_claimed)
        }
    }

    pub(super) fn service(&self) -> Service {
        self.managed.service
    }

    /// Whether only the cleanup remains.
    pub(super) fn is_clearing(&self) -> bool {
        self.step == Step::Clear
    }

    pub(super) fn work(&self) -> Work {
        match self.step {
            Step::Inspect(_)
            | Step::CreateDirectories
            | Step::ReleaseLeases(_)
            | Step::ReloadForWorkers(_)
            | Step::Verify(_) => Work::Anytime,
            Step::Sweep(_) | Step::Clear => Work::Clear(self.service()),
            Step::Enable => Work::Enable(self.service()),
            _ => Work::Apply(self.service()),
        }
    }

    pub(super) fn task(&self) -> Task {
        match &self.step {
            Step::Inspect(request) => Task::Look(request.clone()),
            Step::Sweep(replacements) => Task::Clear(replacements.clone()),
            Step::CreateDirectories => Task::MakeFolders(self.directories.clone()),
            Step::Stage => Task::Stage(self.changed.clone()),
            Step::Test => Task::Run(self.managed.test_command(&self.changed).unwrap_or_default()),
            Step::PostReplace(index) | Step::PostReplaceAgain(index) => {
                let args = self.managed.post_replace[*index].iter();
                Task::Run(args.map(|arg| (*arg).to_owned()).collect())
            }
            Step::Enable => Task::Enable(self.service()),
            Step::ReleaseLeases(removed_hosts) => Task::ReleaseLeases(removed_hosts.clone()),
            Step::Verify(probe) => Task::Look(InspectRequest {
                probes: vec![probe.clone()],
                ..InspectRequest::default()
            }),
            Step::Replace => Task::Replace(self.replacements.clone()),
            Step::Load | Step::LoadAgain => Task::Load(self.service(), self.load_method()),
            Step::ReloadForWorkers(_) => Task::Load(self.service(), Load::Reload),
            Step::RollBack => Task::PutBack(self.replacements.clone()),
            Step::Clear => Task::Clear(self.replacements.clone()),
        }
    }

    /// Aborts the apply because its rollback record could not be persisted.
    pub(super) fn abort_unrecorded(self, error: &str) -> ApplyOutcome {
        let error = Some(format!(
            "cannot save the rollback record, so no file was replaced: {error}"
        ));
        Self { error, ..self }.into_outcome(false)
    }

    /// Advances to the next step, given the result of the current task.
    pub(super) fn advance(
        &mut self,
        result: Result<TaskOutput, TaskFailure>,
        snapshot: Option<&RawSnapshot>,
        facts: &BootFacts,
    ) -> Progress {
        let result = result.map_err(|failure| failure.message);
        if let (Step::Load | Step::LoadAgain | Step::ReloadForWorkers(_), Ok(output)) =
            (&self.step, &result)
        {
            self.missing_workers = match output {
                TaskOutput::MissingWorkers(missing) => Some(*missing),
                _ => None,
            };
        }
        let result = match (&self.step, result) {
            (Step::Inspect(_), Ok(TaskOutput::Seen(host_state))) => {
                return self.compare(snapshot, facts, &host_state);
            }
            (Step::Verify(probe), Ok(TaskOutput::Seen(host_state))) => {
                if let Some(Err(failure)) = host_state.probe_result(probe) {
                    self.has_lost_postsrsd |= *probe == Probe::PostsrsdRuns;
                    self.skipped.push(failure.message);
                }
                return self.follow_up();
            }
            (Step::ReloadForWorkers(before), Ok(TaskOutput::Plain)) => {
                self.warnings.push(before.repair_warning());
                return self.follow_up();
            }
            (Step::ReleaseLeases(_), Ok(TaskOutput::Plain)) => {
                if let Some(installed) = &mut self.installed {
                    installed.removed_hosts.clear();
                }
                return self.follow_up();
            }
            (Step::Verify(_) | Step::ReleaseLeases(_) | Step::ReloadForWorkers(_), Err(error)) => {
                self.skipped.push(error);
                return self.follow_up();
            }
            (
                Step::Load | Step::Enable | Step::ReleaseLeases(_) | Step::ReloadForWorkers(_),
                Ok(output),
            ) => {
                self.suspension = match output {
                    TaskOutput::Suspended(suspension) => Some(suspension),
                    _ => None,
                };
                Ok(output)
            }
            (Step::Load, Err(error)) => {
                self.has_failed_restart = self.load_method() == Load::Restart;
                Err(error)
            }
            (Step::Enable, Err(error)) => {
                self.has_failed_enabling = true;
                Err(error)
            }
            (Step::RollBack, Err(error)) => {
                self.rollback_error = Some(format!("cannot restore the previous files: {error}"));
                Err(error)
            }
            (Step::LoadAgain, Err(error)) if self.error.as_ref() != Some(&error) => {
                self.rollback_error = Some(format!("with the previous files: {error}"));
                Err(error)
            }
            (_, result) => result,
        };
        if self.error.is_none()
            && let Err(error) = &result
        {
            self.error = Some(error.clone());
        }
        let succeeded = result.is_ok();
        let has_next = |index: usize| index + 1 < self.managed.post_replace.len();
        let has_post_replace = !self.managed.post_replace.is_empty();
        self.step = match self.step {
            Step::Sweep(_) if succeeded => return self.create_directories(),
            Step::CreateDirectories if succeeded => return self.start_staging(),
            Step::Stage if succeeded && self.managed.test_command(&self.changed).is_some() => {
                Step::Test
            }
            Step::Stage | Step::Test if succeeded => Step::Replace,
            Step::Replace if succeeded && has_post_replace => Step::PostReplace(0),
            Step::PostReplace(index) if succeeded && has_next(index) => {
                Step::PostReplace(index + 1)
            }
            Step::Replace | Step::PostReplace(_) if succeeded => {
                self.was_loaded = true;
                Step::Load
            }
            Step::Load if succeeded && !self.is_on => return self.start_enabling(),
            Step::Load | Step::Enable if succeeded => return self.follow_up(),
            Step::Verify(_) | Step::ReleaseLeases(_) | Step::ReloadForWorkers(_) => {
                return self.follow_up();
            }
            Step::Replace | Step::PostReplace(_) | Step::Load => Step::RollBack,

            Step::RollBack if !succeeded => return self.finish(RemainingWork::Rollback),
            Step::RollBack if has_post_replace => Step::PostReplaceAgain(0),
            Step::PostReplaceAgain(index) if has_next(index) => Step::PostReplaceAgain(index + 1),
            // A mail service is not started with files from before its claim.
            Step::RollBack | Step::PostReplaceAgain(_)
                if self.was_loaded && (self.is_on || self.is_claimed) =>
            {
                Step::LoadAgain
            }
            Step::Enable => return self.finish_without_rollback(),
            Step::Inspect(_) | Step::Sweep(_) | Step::CreateDirectories | Step::Clear => {
                return self.finish(RemainingWork::Nothing);
            }
            Step::Stage
            | Step::Test
            | Step::RollBack
            | Step::PostReplaceAgain(_)
            | Step::LoadAgain => {
                return self.finish(RemainingWork::Cleanup);
            }
        };
        Progress::Running
    }

    fn compare(
        &mut self,
        snapshot: Option<&RawSnapshot>,
        facts: &BootFacts,
        host_state: &HostState,
    ) -> Progress {
        self.read_unit(host_state);
        self.missing_workers = host_state.nginx_missing_workers;

        let desired =
            match snapshot.map(|snapshot| (self.managed.render)(snapshot, facts, host_state)) {
                Some(Ok(desired)) => desired,
                Some(Err(error)) => {
                    let error = error.to_string();
                    self.content_hash = Sha256Hex::of(error.as_bytes());
                    self.error = Some(error);
                    return self.finish(RemainingWork::Nothing);
                }
                None => DesiredFiles::default(),
            };

        let all_content: String = desired
            .files
            .iter()
            .map(|file| format!("{} {:o}\n{}\n", file.path, file.mode, file.content))
            .collect();
        self.content_hash = Sha256Hex::of(all_content.as_bytes());
        self.skipped = desired.lacking;
        self.warnings.extend(desired.warnings);
        self.record_findings(snapshot, facts, host_state, &desired.files);

        let installed = self.installed.get_or_insert_default();
        installed.track(&desired.files, host_state);
        installed.removed_hosts =
            dnsmasq::removed_hosts(&desired.files, host_state, &installed.removed_hosts);
        let release_leases =
            dnsmasq::has_stale_leases(&desired.files, host_state, &installed.removed_hosts)
                .then(|| Step::ReleaseLeases(installed.removed_hosts.clone()));

        self.changed = desired
            .files
            .into_iter()
            .filter(|file| !host_state.has_file(file))
            .collect();
        self.needs_restart = self
            .changed
            .iter()
            .any(|file| LocalSettings::need_restart(file, host_state));
        let to_replacement = |file| installed.replacement(file, host_state);
        self.replacements = self.changed.iter().map(to_replacement).collect();

        self.is_waiting = !self.changed.is_empty() && self.must_wait();
        if self.is_waiting {
            self.changed.clear();
            self.replacements.clear();
            // A mail service is not started with files from before its claim.
            if self.managed.is_switched && !self.is_claimed {
                return self.finish(RemainingWork::Nothing);
            }
        } else if let Some(step) = release_leases {
            self.follow_ups.push_front(step);
        }

        let differs = |directory: &DirectorySpec| !host_state.has_directory(directory);
        self.directories = desired.folders.into_iter().filter(differs).collect();
        if host_state.left_over.is_empty() {
            return self.create_directories();
        }
        let leftovers = host_state.left_over.iter().map(|path| FileReplacement {
            path: path.clone(),
            ..FileReplacement::default()
        });
        self.step = Step::Sweep(leftovers.collect());
        Progress::Running
    }

    /// Records the problems and follow-up steps that the host's state shows. `skipped` must already
    /// have those of the rendering.
    fn record_findings(
        &mut self,
        snapshot: Option<&RawSnapshot>,
        facts: &BootFacts,
        host_state: &HostState,
        files: &[File],
    ) {
        let main_file = files.first();
        self.has_own_files =
            main_file.is_some_and(|file| host_state.text(&file.path).starts_with(MANAGED_HEADER));

        self.local_files = LocalSettings::found(host_state);
        let probe = health_probe(self.service(), facts, !self.local_files.is_empty());
        let probes = probes_after_loading(files, host_state).into_iter();
        self.follow_ups
            .extend(probes.chain(probe).map(Step::Verify));
        self.warnings.extend(old_workers_warning(host_state));

        for domain in host_state.certificate_details.keys() {
            if let Some(problem) = host_state
                .expiry(domain)
                .filter(|it| self.skipped.contains(it))
            {
                let file = host_state.certificate_path(domain);
                self.expired_certificates.insert(file, problem);
            }
        }
        if let Some(snapshot) = snapshot {
            let warnings = certificate_warnings(self.service(), snapshot, host_state);
            self.warnings.extend(warnings);
            self.udp_limit = udp_limit_problem(snapshot, host_state);
            self.skipped.extend(self.udp_limit.clone());
        }
        self.skipped.extend(host_state.udp_drops_error.clone());
    }

    /// Replaces the observation from before the check-in with the unit's current status.
    fn read_unit(&mut self, host_state: &HostState) {
        let unit = self.managed.unit;
        let Some(status) = host_state.units.get(unit) else {
            return;
        };
        self.suspension = status.suspension(unit);
        self.warnings.extend(status.boot_warning(unit));
        let is_up = status.activity == Activity::Running && !status.awaits_agent;
        let needs_start = !is_up && self.suspension.is_none();
        self.is_on = !self.managed.is_switched || self.is_claimed && !needs_start;
    }

    /// Continues after leftover files have been removed.
    fn create_directories(&mut self) -> Progress {
        if self.directories.is_empty() {
            return self.start_staging();
        }
        self.step = Step::CreateDirectories;
        Progress::Running
    }

    /// Continues after the directories have been created.
    fn start_staging(&mut self) -> Progress {
        if self.changed.is_empty() {
            return if self.is_on {
                self.follow_up()
            } else {
                self.start_enabling()
            };
        }
        self.step = Step::Stage;
        Progress::WillReplace(self.replacements.clone())
    }

    fn follow_up(&mut self) -> Progress {
        if let Some(missing) = self.missing_workers
            && missing.can_reload
            && !self.has_reloaded_for_workers
        {
            self.has_reloaded_for_workers = true;
            self.follow_ups.push_front(Step::ReloadForWorkers(missing));
        }
        match self.follow_ups.pop_front() {
            Some(step) if self.suspension.is_none() => {
                self.step = step;
                Progress::Running
            }
            _ => self.finish_without_rollback(),
        }
    }

    fn start_enabling(&mut self) -> Progress {
        self.step = Step::Enable;
        Progress::WillEnable
    }

    fn backoff(&self, rollback_incomplete: bool) -> Option<Backoff> {
        let is_attempt = !self.changed.is_empty() || self.has_failed_enabling;
        if self.error.is_none() || !is_attempt || rollback_incomplete {
            None
        } else if self.has_failed_restart {
            Some(Backoff::Disruptive)
        } else {
            Some(Backoff::Harmless)
        }
    }

    /// Ends an apply whose new files, if it has any, stay in place.
    fn finish_without_rollback(&mut self) -> Progress {
        if let Some(installed) = &mut self.installed {
            installed.commit(&self.replacements);
        }
        if self.replacements.is_empty() {
            self.finish(RemainingWork::Nothing)
        } else {
            self.finish(RemainingWork::Cleanup)
        }
    }

    fn finish(&mut self, remaining: RemainingWork) -> Progress {
        let rollback_incomplete = remaining == RemainingWork::Rollback;
        let needs_cleanup = remaining == RemainingWork::Cleanup;
        let cleanup = Self {
            step: Step::Clear,
            replacements: self.replacements.clone(),
            ..Self::begin(self.managed, InspectRequest::default(), true, true)
        };
        let outcome = std::mem::replace(self, cleanup).into_outcome(rollback_incomplete);
        Progress::Finished {
            outcome: Box::new(outcome),
            needs_cleanup,
        }
    }

    fn into_outcome(self, rollback_incomplete: bool) -> ApplyOutcome {
        let mut findings = self.findings();
        let has_failed = self.error.is_some();
        let backoff = self.backoff(rollback_incomplete);
        let replaced = match &self.error {
            None => self.changed.into_iter().map(|file| file.path).collect(),
            Some(_) => Vec::new(),
        };

        let suspension = self.suspension.map(|it| it.to_string());
        let hint = (has_failed && !self.local_files.is_empty())
            .then(|| format!("check your settings in {}", self.local_files.join(" and ")));
        let mut problems: Vec<String> = self
            .error
            .into_iter()
            .chain(self.rollback_error)
            .chain(hint)
            .chain(suspension)
            .chain(self.missing_workers.map(|it| it.to_string()))
            .chain(self.skipped)
            .collect();
        let last = if problems.is_empty() {
            LastApply::Success
        } else {
            LastApply::Failure
        };

        if self.is_waiting {
            findings.problems_while_waiting = (!problems.is_empty()).then(|| problems.join("; "));
        } else {
            let own_conditions =
                findings.expired_certificates.len() + usize::from(findings.udp_limit.is_some());
            findings.is_otherwise_applied =
                !problems.is_empty() && problems.len() == own_conditions;
        }

        problems.extend(self.warnings);
        let all = problems.join("; ");
        let (detail, overflow) = if all.chars().count() <= DETAIL_CHARS_MAX {
            (all, Vec::new())
        } else {
            let summary = format!("{} problems, all in the host's log: {all}", problems.len());
            (summary.chars().take(DETAIL_CHARS_MAX).collect(), problems)
        };

        ApplyOutcome {
            overflow,
            last,
            detail: Some(detail).filter(|detail| !detail.is_empty()),
            has_failed,
            content_hash: self.content_hash,
            replaced,
            rollback_incomplete,
            is_suspended: self.suspension.is_some(),
            is_waiting: self.is_waiting,
            backoff,
            findings,
            installed: self.installed,
            has_lost_postsrsd: self.has_lost_postsrsd,
        }
    }
}
