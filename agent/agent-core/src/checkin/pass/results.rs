//! Handles the results of a run's host tasks: persists and logs them, and schedules retries.

use std::collections::VecDeque;
use std::mem;

use protocol::checkin::snapshot::ListedVolume;
use protocol::checkin::{LastApply, Service, VolumeResult};

use super::{Agent, Job, Stage, volume_hash};
use crate::checkin::apply::{self, Apply, FailedContent, NextAttempt};
use crate::checkin::backoff::{self, Backoff};
use crate::checkin::durable::{REQUESTED, Retry, ServiceStatus, VolumeStatus};
use crate::checkin::duties::Duty;
use crate::checkin::host_task::TaskOutput;
use crate::checkin::log_event::LogEvent;
use crate::checkin::mailboxes::collect;
use crate::checkin::managed::ManagedService;
use crate::checkin::volumes::{Directory, resolve_directory};
use crate::machine::TaskFailure;

/// The number of characters of a volume's message that the Manager stores.
const MESSAGE_CHARS_MAX: usize = 2_000;

impl Agent {
    pub(super) fn handle_task_result(&mut self, result: Result<TaskOutput, TaskFailure>) {
        let Stage::Applying(job, mut jobs) = mem::replace(&mut self.stage, Stage::Exiting) else {
            return;
        };

        match *job {
            Job::Service(_) | Job::ReportVolumes => {}
            Job::Start(service) => self.record_start(service, result),
            Job::Apply(apply) => return self.advance_apply(apply, result, jobs),
            Job::Volumes(volumes) => self.plan_volumes(volumes, &result, &mut jobs),
            Job::Volume(volume, _) => {
                let error = result.err().map(|failure| failure.message);
                self.record_volume_result(&volume, error);
            }
            Job::Disable(managed) => self.record_disable(managed.service, result),
            Job::Mailboxes(accounts) => match result {
                Ok(TaskOutput::Mailboxes(scan)) => {
                    let retention = self.facts.mail.retention;
                    self.unknown_mailboxes = scan.unknown(&accounts);
                    match collect(&scan, &accounts, retention) {
                        Some(plan) => jobs.push_back(Job::Collect(plan)),
                        None => self.record_collection(Ok(Vec::new())),
                    }
                }
                Ok(_) => {}
                Err(error) => self.record_collection(Err(error)),
            },
            Job::Collect(plan) => self.record_collection(result.map(|_| plan.remove)),
        }
        self.start_next_job(jobs);
    }

    fn record_start(&mut self, service: Service, result: Result<TaskOutput, TaskFailure>) {
        let problem = match result {
            Ok(TaskOutput::Suspended(suspension)) => Some(suspension.to_string()),
            Ok(_) => None,
            Err(error) => Some(format!("not running: {error}")),
        };

        match problem {
            None => {
                self.has_unreported = true;
                self.log(LogEvent::Idle {
                    service,
                    why: "started, because it was not running".to_owned(),
                });
            }
            // The error of the apply is the more likely cause, and has a retry schedule.
            Some(problem) if self.has_failed(service) => {
                let findings = self.findings.entry(service).or_default();
                findings.problems_while_waiting.get_or_insert(problem);
            }
            Some(_) => self.record_service_outcome(
                service,
                apply::ApplyOutcome {
                    has_failed: false,
                    ..apply::ApplyOutcome::without_files(problem)
                },
            ),
        }
    }

    /// Passes a task's result to the apply, and persists what it is about to do. Starts the next
    /// job if the apply goes no further.
    fn advance_apply(
        &mut self,
        mut apply: Box<Apply>,
        result: Result<TaskOutput, TaskFailure>,
        mut jobs: VecDeque<Job>,
    ) {
        let snapshot = self.journal.snapshot.clone();
        let service = apply.service();
        let is_clearing = apply.is_clearing();

        match apply.advance(result, snapshot.as_deref(), &self.facts) {
            apply::Progress::Running => {}
            apply::Progress::WillEnable if apply.is_enabling_delayed() => {
                self.findings.insert(service, apply.findings());
                return self.start_next_job(jobs);
            }
            apply::Progress::WillEnable => {
                if !self.journal.enabled.contains(&service) {
                    self.change().enabled.insert(service);
                }
            }
            apply::Progress::WillReplace(replacements) => {
                let status = self.journal.services.get(&service);
                let retry = status.and_then(|status| status.retry);
                let unknown_status = ServiceStatus {
                    last: LastApply::Unknown,
                    detail: None,
                    retry,
                };
                let durable = self.change();
                durable.underway.insert(service, replacements);
                durable.services.insert(service, unknown_status);
            }
            apply::Progress::Finished { .. } if is_clearing => return self.start_next_job(jobs),
            apply::Progress::Finished {
                outcome,
                needs_cleanup,
            } => {
                if outcome.has_lost_postsrsd && !mem::replace(&mut self.has_repeated_postfix, true)
                {
                    jobs.push_front(Job::Service(ManagedService::of(service)));
                }
                self.record_service_outcome(service, *outcome);
                if needs_cleanup {
                    jobs.push_front(Job::Apply(apply));
                }
                return self.start_next_job(jobs);
            }
        }
        self.stage = Stage::Applying(Box::new(Job::Apply(apply)), jobs);
    }

    /// Puts a job for each volume at the front of `jobs`, or records why the mount table gives it
    /// no directory.
    fn plan_volumes(
        &mut self,
        volumes: Vec<ListedVolume>,
        result: &Result<TaskOutput, TaskFailure>,
        jobs: &mut VecDeque<Job>,
    ) {
        for volume in volumes.into_iter().rev() {
            let directory = match (&volume.volume, result) {
                (Err(error), _) => Err(error.to_string()),
                (Ok(volume), Ok(TaskOutput::Mounts(mounts))) => {
                    resolve_directory(mounts, volume).map_err(|error| error.to_string())
                }
                (Ok(_), Ok(_)) => Err("cannot read the mount table".to_owned()),
                (Ok(_), Err(failure)) => Err(failure.message.clone()),
            };
            match directory {
                Ok(directory) => {
                    let status = self.journal.volumes.get(&volume.id);
                    let directory = Directory {
                        is_in_use: status.is_none_or(|status| status.of == volume_hash(&volume)),
                        ..directory
                    };
                    jobs.push_front(Job::Volume(volume, directory));
                }
                Err(error) => self.record_volume_result(&volume, Some(error)),
            }
        }
    }

    fn record_disable(&mut self, service: Service, result: Result<TaskOutput, TaskFailure>) {
        let result = result.map_err(|failure| failure.message);
        if result.is_ok() && self.journal.enabled.contains(&service) {
            self.change().enabled.remove(&service);
            self.log(LogEvent::Ended { service });
        }

        // Neither the report nor the status lists such a service.
        if !self.facts.groups.contains(&service.group()) {
            self.duty_results
                .insert(Duty::Stop(service), result.clone().map(drop));
        }
        self.record_service_outcome(service, apply::ApplyOutcome::without_files(result.err()));
    }

    /// Logs the removed mailboxes, or the error.
    pub(super) fn record_collection(&mut self, result: Result<Vec<String>, TaskFailure>) {
        let result = result.map_err(|failure| failure.message);
        self.duty_results
            .insert(Duty::CollectMailboxes, result.clone().map(drop));
        match result {
            Ok(removed) => {
                for name in removed {
                    self.log(LogEvent::MailboxRemoved { name });
                }
            }
            Err(error) => self.log(LogEvent::Mailboxes { why: error }),
        }
    }

    fn has_failed(&self, service: Service) -> bool {
        self.journal
            .services
            .get(&service)
            .is_some_and(|it| it.retry.is_some())
    }

    /// The content of the service's last attempt, if that failed (CHK-6).
    pub(super) fn failed_content(&self, service: Service) -> Option<FailedContent> {
        let retry = self.journal.services.get(&service)?.retry?;
        let is_delayed = backoff::next_attempt(retry, self.time()).is_some();
        let attempt = if is_delayed || self.failed_in_this_run.contains(&service) {
            NextAttempt::Delayed
        } else if retry.at == REQUESTED {
            NextAttempt::Requested
        } else {
            NextAttempt::Due
        };
        Some(FailedContent {
            hash: retry.of,
            attempt,
        })
    }

    /// A service is not started with files that may be incomplete, or that the agent never wrote
    /// (SVC-4).
    pub(super) fn needs_start(&self, service: Service) -> bool {
        let has_own_files = !self.has_failed(service)
            || self
                .findings
                .get(&service)
                .is_some_and(|it| it.has_own_files)
            || self.journal.applied.is_some()
            || self.journal.enabled.contains(&service);
        self.stopped.contains(&service)
            && has_own_files
            && !self.journal.underway.contains_key(&service)
    }

    /// Schedules the next attempt after a failure, and announces it in the outcome's detail.
    fn schedule_retry(&mut self, service: Service, outcome: &mut apply::ApplyOutcome) -> Retry {
        let now = self.time();
        let previous = self.journal.services.get(&service).and_then(|it| it.retry);
        let Some(backoff) = outcome.backoff else {
            // Every run repeats this step. Counting those failures would delay the change that
            // follows it.
            let same = previous.filter(|it| it.of == outcome.content_hash);
            return same
                .unwrap_or_else(|| Backoff::Harmless.after(None, outcome.content_hash, now));
        };
        let retry = backoff.after(previous, outcome.content_hash, now);
        let announcement = backoff::announcement(retry, now);
        outcome.detail = Some(apply::with_suffix(outcome.detail.as_deref(), &announcement));
        self.failed_in_this_run.insert(service);
        retry
    }

    /// Persists and logs a service's outcome, if it has changed.
    pub(super) fn record_service_outcome(
        &mut self,
        service: Service,
        mut outcome: apply::ApplyOutcome,
    ) {
        let awaits_start = outcome.findings.awaits_start;
        self.findings
            .insert(service, mem::take(&mut outcome.findings));
        if let Some(installed) = outcome.installed.take()
            && self.journal.installed.get(&service) != Some(&installed)
        {
            self.change().installed.insert(service, installed);
        }
        // The stored result has the reason, and the time of the next attempt.
        if outcome.is_waiting && !awaits_start {
            return;
        }

        let previous = self.journal.services.get(&service).cloned();
        let was_attempted = self.journal.underway.contains_key(&service);
        let retry = if awaits_start {
            let note = "a change that failed earlier is tried again when the daemon runs";
            outcome.detail = Some(apply::with_suffix(outcome.detail.as_deref(), note));
            previous.as_ref().and_then(|status| status.retry)
        } else {
            outcome
                .has_failed
                .then(|| self.schedule_retry(service, &mut outcome))
        };
        let status = ServiceStatus {
            last: outcome.last,
            detail: outcome.detail,
            retry,
        };

        let should_report = previous.as_ref().is_none_or(|previous| {
            (previous.last, &previous.detail) != (status.last, &status.detail) || was_attempted
        });
        if should_report {
            self.has_unreported = true;
            if let Some(error) = &status.detail {
                self.log(LogEvent::NotApplied {
                    service,
                    last: status.last,
                    why: error.clone(),
                });
            }
        }
        if should_report || self.has_new_snapshot {
            for error in outcome.overflow {
                self.log(LogEvent::NotApplied {
                    service,
                    last: status.last,
                    why: error,
                });
            }
        }

        if outcome.is_suspended || !outcome.replaced.is_empty() {
            self.stopped.remove(&service);
        }
        if !outcome.replaced.is_empty() {
            self.log(LogEvent::Applied {
                service,
                files: outcome.replaced,
            });
        }

        if previous.as_ref() != Some(&status) {
            self.change().services.insert(service, status);
        }
        if was_attempted && !outcome.rollback_incomplete {
            self.change().underway.remove(&service);
        }
    }

    /// Persists a volume's result and queues it for the Manager (VOL-3).
    fn record_volume_result(&mut self, volume: &ListedVolume, error: Option<String>) {
        let error: Option<String> =
            error.map(|error| error.chars().take(MESSAGE_CHARS_MAX).collect());
        let previous = self.journal.volumes.get(&volume.id).cloned();
        let spec_hash = volume_hash(volume);
        let retry = error.is_some().then(|| {
            let previous = previous.as_ref().and_then(|status| status.retry);
            Retry::after(previous, spec_hash, self.time())
        });
        if let Some(error) = &error {
            self.log(LogEvent::NoVolume {
                volume: volume.id,
                why: error.clone(),
            });
        }
        let result = VolumeResult {
            applied: error.is_none(),
            message: error,
        };
        let is_unchanged = previous
            .as_ref()
            .is_some_and(|previous| previous.result == result);
        self.has_unreported_volumes |= !is_unchanged;
        if !is_unchanged || self.has_new_snapshot || !result.applied {
            self.has_unreported = true;
            self.change().undelivered.insert(volume.id, result.clone());
        }
        let status = VolumeStatus {
            result,
            of: spec_hash,
            retry,
        };
        if previous.as_ref() != Some(&status) {
            self.change().volumes.insert(volume.id, status);
        }
    }
}
