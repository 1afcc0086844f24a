//! Routes the portal's responses to the sub-state machines that sent the requests.

use protocol::endpoint::Endpoint;
use protocol::id::ReleaseVersion;
use protocol::pbx::call::{Reply, Request, ResponseBody};
use protocol::pbx::sync::SyncResponse;
use protocol::problem::ProblemCode;
use protocol::time::Timestamp;

use super::slots::RunningTask;
use super::state::Agent;
use crate::machine::{Ticket, Unreachable};
use crate::pbx::operations::events;
use crate::pbx::portal::pacing::{Disposition, code_or_status};
use crate::pbx::release::update;
use crate::pbx::state::durable::Days;
use crate::pbx::state::shared::PortalTime;

const SECONDS_PER_DAY: i64 = 86_400;

impl Agent {
    /// Classifies a response with the pacer, and passes the result to the sub-state machine that
    /// sent the request.
    pub(super) fn handle_reply(&mut self, ticket: Ticket, reply: Result<Reply, Unreachable>) {
        let Some(pending) = self.slots.call.take_if(|pending| pending.ticket == ticket) else {
            return;
        };
        self.slots.last_call_ended_at = self.shared.now.monotonic;
        let is_from_portal = match &reply {
            Ok(Reply::Done(_)) => true,
            Ok(Reply::Refused(error_response)) => error_response.code.is_some(),
            Ok(Reply::Broken { .. }) | Err(_) => false,
        };
        if is_from_portal {
            self.shared.last_response_at = Some(self.shared.now.monotonic);
        }
        let is_host_idle = self.slots.host.is_none();
        self.operate
            .track_contact(&mut self.shared, &reply, is_host_idle);
        let mut history = self.take_history(&pending.request);
        let disposition = self.pacer.classify(
            &mut self.shared,
            pending.request.endpoint(),
            &mut history,
            reply,
        );
        self.restore_history(&pending.request, history);
        if let (Disposition::Success(_), Some(key)) = (&disposition, pending.key) {
            let by_sync = matches!(pending.request, Request::Sync(_));
            self.operate.key_accepted(&mut self.shared, key, by_sync);
        }
        match pending.request {
            Request::Enroll(_) => self.handle_enroll_reply(disposition),
            Request::Sync(_) => self.handle_sync_reply(disposition),
            Request::Manifest(release) => self.handle_manifest_reply(&release, disposition),
            Request::RotateKey(_) => self.handle_rotate_key_reply(disposition),
            Request::Events { .. } => self.handle_events_reply(disposition),
        }
    }

    fn handle_enroll_reply(&mut self, disposition: Disposition) {
        let Some(enroll) = self.enroll.as_deref_mut() else {
            return;
        };
        let is_abandoned = match disposition {
            Disposition::Success(ResponseBody::Enroll(response)) => {
                enroll.handle_response(&mut self.shared, response);
                false
            }
            Disposition::BadRequest(bad_request) => {
                enroll.handle_bad_request(&mut self.shared, bad_request)
            }
            Disposition::RetryLater(error_response) => {
                enroll.handle_failure(&mut self.shared, error_response.as_ref())
            }
            Disposition::Success(_) | Disposition::Resend | Disposition::Revoked => false,
        };
        if is_abandoned {
            self.pacer.close();
        }
    }

    fn handle_sync_reply(&mut self, disposition: Disposition) {
        let shared = &mut self.shared;
        match disposition {
            Disposition::Success(ResponseBody::Sync(response)) => {
                self.handle_sync_response(&response);
            }
            Disposition::Resend => self.sync.resend(shared),
            Disposition::BadRequest(bad_request) => {
                self.sync.handle_bad_request(shared, bad_request);
            }
            Disposition::RetryLater(error_response) => {
                self.sync.handle_failure(shared);
                if let Some(error_response) =
                    error_response.filter(|error_response| error_response.status == 426)
                {
                    let release = error_response.release.as_ref();
                    if let Some(release) = release {
                        self.document.handle_named_release(release);
                    }
                    let release = release.filter(|it| self.document.abandoned_code(it).is_none());
                    self.update.handle_too_old(shared, release);
                }
            }
            Disposition::Success(_) | Disposition::Revoked => self.sync.handle_failure(shared),
        }
    }

    /// Passes the parts of a successful sync to their sub-state machines.
    fn handle_sync_response(&mut self, response: &SyncResponse) {
        let shared = &mut self.shared;
        self.has_synced = true;
        shared.last_portal_time = Some(PortalTime {
            time: response.portal_time,
            received_at: shared.now.monotonic,
        });
        self.sync.handle_success(shared);

        let is_trusted = self.converge.is_manifest_trusted();
        let offer = response.desired.as_ref();
        if self.document.handle_offer(shared, is_trusted, offer) {
            self.converge.restore_status(shared, &mut self.document);
        }
        self.update.handle_sync_success(shared);

        let running_task = self.slots.host.as_deref();
        let restarts_k3s = running_task.is_some_and(RunningTask::restarts_k3s);
        let operation = response.operation.as_ref();
        self.deliver.handle_offer(operation.map(|it| &it.id));
        let enroll = self.enroll.as_deref();
        let awaits_first_start = enroll.is_some_and(|it| it.delays_operations(shared));
        // An operation must not overlap a self-update or a k3s restart. The portal offers
        // it again with the next sync.
        if !update::is_past_arming(shared)
            && !restarts_k3s
            && let Some(finished) = self
                .operate
                .handle_offer(shared, operation, awaits_first_start)
        {
            self.deliver.resend_outcome(shared, &finished);
        }

        self.count_running_days(response.portal_time);
    }

    fn handle_manifest_reply(&mut self, release: &ReleaseVersion, disposition: Disposition) {
        let shared = &mut self.shared;
        match disposition {
            Disposition::Success(ResponseBody::Manifest(signed)) => {
                self.update.handle_manifest(shared, release, &signed);
                self.operate.handle_manifest(shared, release, &signed);
                self.document.handle_manifest(shared, release, signed);
            }
            Disposition::BadRequest(bad_request) => {
                let code = bad_request.is_final().then(|| bad_request.code.clone());
                self.update.handle_manifest_failure(shared, release, code);
                self.document
                    .handle_manifest_bad_request(shared, release, bad_request);
            }
            Disposition::RetryLater(error_response) => {
                let not_found = error_response
                    .as_ref()
                    .filter(|error_response| error_response.status == 404);
                let code_text = not_found.map(code_or_status);
                self.update
                    .handle_manifest_failure(shared, release, code_text);
                if let Some(code) = error_response
                    .as_ref()
                    .and_then(|error_response| error_response.code)
                    && code == ProblemCode::NotFound
                {
                    let operate = &mut self.operate;
                    operate.handle_manifest_rejection(shared, release, code.as_str());
                }
                self.document
                    .handle_manifest_failure(shared, release, error_response.as_ref());
            }
            Disposition::Success(_) | Disposition::Resend | Disposition::Revoked => {}
        }
    }

    fn handle_rotate_key_reply(&mut self, disposition: Disposition) {
        let shared = &mut self.shared;
        match disposition {
            Disposition::Success(ResponseBody::RotateKey(response)) => {
                self.operate
                    .handle_registration(shared, response.active_key_id);
            }
            Disposition::BadRequest(bad_request) => self
                .operate
                .handle_registration_bad_request(shared, bad_request),
            Disposition::Success(_)
            | Disposition::Resend
            | Disposition::RetryLater(_)
            | Disposition::Revoked => {}
        }
    }

    fn handle_events_reply(&mut self, disposition: Disposition) {
        let shared = &mut self.shared;
        match disposition {
            Disposition::Success(ResponseBody::Events(response)) => {
                if !self.deliver.handle_ack(shared, response) {
                    // rule ANS-10: such a response must not cause a tight loop.
                    let reason = "the response acknowledges none of the events";
                    self.pacer
                        .back_off_after_unusable_response(shared, Endpoint::Events, reason);
                }
            }
            Disposition::BadRequest(bad_request) => {
                self.deliver.handle_bad_request(shared, bad_request);
            }
            Disposition::RetryLater(error_response) => {
                self.deliver.handle_failure(shared, error_response.as_ref());
            }
            Disposition::Success(_) | Disposition::Resend | Disposition::Revoked => {}
        }
    }

    /// Counts the days on which the agent has run, by the portal's time, and forgets operations
    /// that ended more than 30 such days ago (OPS-7). The node's clock is not used, and a jump of
    /// the portal's clock counts as at most one day.
    fn count_running_days(&mut self, portal_time: Timestamp) {
        let today = portal_time.unix_seconds().div_euclid(SECONDS_PER_DAY);
        let Days {
            seen: days_seen,
            last,
        } = self.shared.journal.days;
        if today == last {
            return;
        }
        let durable = self.shared.journal.change();
        durable.days.last = today;
        if today > last {
            durable.days.seen = days_seen.saturating_add(1);
            events::forget_old(durable);
        }
    }
}
