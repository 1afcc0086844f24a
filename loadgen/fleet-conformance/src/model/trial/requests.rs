//! Sends an agent's request to the portal and to the model, and compares the parts that all
//! responses have.

use std::cell::Cell;

use protocol::time::{Timestamp, UnixSeconds};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::time::Instant;

use super::{Flow, Stop, Trial};
use crate::message::{Keys, Request, Response, canonical_route};
use crate::model::alteration::{self, Alteration, Impostor, Tolerance};
use crate::model::compare::{self, Effect};
use crate::model::oracle::Expected;
use crate::model::topic::Topic;
use crate::model::values::Values;
use crate::model::world::{Both, SignedRequest};
use crate::session::wire;
use crate::{Check, Finding, ensure};

/// Two requests that each take the whole timeout can put this much between the clocks.
const CLOCK_TOLERANCE_SECONDS: u64 = 62;

/// The responses to a request that the portal and the model both accepted.
pub(super) struct Accepted {
    pub(super) response: Response,
    pub(super) expected: Value,
}

impl Trial<'_> {
    /// Selects an alteration. `specific` has the same length in every state, so that a step means
    /// the same after shrinking.
    pub(super) fn alteration(
        &self,
        node: usize,
        request: &Request,
        number: Option<u32>,
        values: &mut Values,
        specific: Vec<Option<Alteration>>,
    ) -> Flow<Alteration> {
        let Some(number) = number else {
            return Ok(Alteration::none());
        };
        let mut all = match request.path.as_str() {
            "/enroll" => specific,
            _ => {
                let mut all: Vec<_> = alteration::of_signature().into_iter().map(Some).collect();
                if !self.world.nodes[node].is_revoked {
                    all.extend(specific);
                }
                all
            }
        };
        // The order of a revocation and these errors is open.
        if !self.world.nodes[node].is_revoked {
            let general = alteration::of_request(request, &self.session.dialect, values);
            all.extend(general.into_iter().map(Some));
        }
        debug_assert!(all.len() <= alteration::ALTERATIONS_MAX);
        all.swap_remove(number as usize % all.len())
            .ok_or(Stop::Skipped)
    }

    /// Signs with `keys` unless it is an enrollment. Returns `None` if the request was rejected.
    pub(super) async fn request(
        &mut self,
        node: usize,
        keys: Keys,
        request: Both<Request>,
        alteration: &Alteration,
        topic: Topic,
    ) -> Flow<Option<Accepted>> {
        let is_current = keys == self.world.nodes[node].keys || request.portal.path == "/enroll";
        let topic = if is_current { topic } else { Topic::Rotation };
        let topic = self.topic(node, !alteration.is_none(), topic);
        let agent = self.world.nodes[node].agent.as_ref();
        let mut id = agent
            .filter(|_| request.portal.path != "/enroll")
            .map(|it| it.map(ToString::to_string));
        let keys = match alteration.impostor {
            None => keys,
            Some(Impostor::UnknownKey) => keys.other(),
            Some(Impostor::OtherAgent) => self.world.other_keys(node).unwrap_or(keys.other()),
            Some(Impostor::UnknownAgent) => {
                id = Some(Both::same("agt_conformance_unknown".to_owned()));
                keys
            }
        };
        let altered = request.map(|request| {
            let mut request = request.clone();
            (alteration.before_signing)(&mut request);
            request
        });

        let session = self.session;
        // The model gets the time and the timestamp of the last attempt.
        let sent_at = Cell::new(session.now());
        let signed_at = Cell::new(None);
        let sign = || {
            let now = session.now();
            let mut request = altered.portal.clone();
            if let Some(id) = &id {
                request = session.sign_as(&id.portal, keys, request, alteration.skew);
            }
            sent_at.set(now);
            signed_at.set(request.timestamp.as_deref().and_then(UnixSeconds::parse));
            (alteration.after_signing)(&mut request);
            request
        };
        let started = Instant::now();
        let delivered = match alteration.skew {
            0 => session.deliver_on_time(&mut self.channel, sign).await,
            _ => session.deliver(&mut self.channel, sign).await,
        };
        let delivered = self.or_end(topic, delivered)?;

        let is_ignored =
            alteration.tolerance == Tolerance::Ignorable && delivered.response.raw.status == 200;
        let mut for_model = if is_ignored {
            request.model
        } else {
            altered.model
        };
        if let (Some(id), Some(at)) = (&id, signed_at.get()) {
            for_model = wire::sign(self.oracle.dialect(), for_model, &id.model, keys, at);
        }
        (alteration.after_signing)(&mut for_model);
        self.oracle.now = sent_at.get();
        let expected = self.oracle.respond(&for_model);
        if expected.status == 426 && delivered.response.raw.status == 426 && id.is_some() {
            self.compare(topic, &expected, &delivered.response, alteration)?;
            return Box::pin(self.fetch_required_release(node, &delivered.response))
                .await
                .map(|()| None);
        }
        if !self.compare(topic, &expected, &delivered.response, alteration)? {
            return Ok(None);
        }
        let sender = &mut self.world.nodes[node];
        if id.is_some() {
            sender.accepted.push(SignedRequest {
                signed_at: started,
                request: Both {
                    portal: delivered.request,
                    model: for_model,
                },
            });
            if sender.next_keys == Some(keys) {
                sender.retired_keys.append(&mut sender.abandoned_keys);
                sender.retired_keys.push(sender.keys);
                sender.keys = keys;
                sender.next_keys = None;
            }
        }
        if request.portal.path == "/sync" {
            sender.is_report_known = !is_ignored;
        }
        Ok(Some(Accepted {
            response: delivered.response,
            expected: expected.json,
        }))
    }

    /// Sends a request to the portal alone.
    pub(super) async fn deliver(
        &mut self,
        topic: Topic,
        build: impl Fn() -> Request,
    ) -> Flow<Response> {
        let delivered = self.session.deliver(&mut self.channel, build).await;
        Ok(self.or_end(topic, delivered)?.response)
    }

    /// Returns whether both accepted the request.
    pub(super) fn compare(
        &mut self,
        topic: Topic,
        expected: &Expected,
        response: &Response,
        alteration: &Alteration,
    ) -> Flow<bool> {
        self.count(topic);
        self.record(compare::secret_in_clear(&response.json))?;
        let code = expected.json["code"].as_str().unwrap_or_default();
        let is_allowed = compare::is_allowed(expected, response, alteration.tolerance);
        let status = response.expect(
            is_allowed,
            format!("HTTP {} {code}", expected.status).trim_end(),
        );
        let are_rejections = expected.status != 200 && response.raw.status >= 400;
        let effect = if are_rejections {
            Effect::None
        } else {
            Effect::Diverged
        };
        if let Err(Finding::Failed { expected, received }) =
            status.and_then(|()| self.readable(expected, response))
        {
            // Every request of an agent that was revoked by mistake shows the same defect.
            let difference = if response.code == "revoked" && topic != Topic::Revocation {
                Topic::Revocation
                    .differs(Effect::Diverged, expected, received)
                    .of_kind("another agent")
            } else {
                let manner = compare::generalized(&alteration.description);
                topic.differs(effect, expected, received).of_kind(format!(
                    "{code} {} {} {manner}",
                    response.raw.status, response.code
                ))
            };
            self.record([difference])?;
        } else if let Err(Finding::Failed { expected, received }) =
            self.envelope(expected, response)
        {
            self.record([topic.differs(Effect::None, expected, received)])?;
        }
        Ok(!are_rejections)
    }

    fn readable(&self, expected: &Expected, response: &Response) -> Check {
        match expected.endpoint {
            Some(endpoint) if expected.status == 200 => response.readable(endpoint),
            _ => Ok(()),
        }
    }

    fn envelope(&self, expected: &Expected, response: &Response) -> Check {
        let kind = response.content_type();
        let media_type = kind
            .split(';')
            .next()
            .unwrap_or_default()
            .trim()
            .to_ascii_lowercase();
        let status = response.raw.status;
        match status {
            200 => ensure(media_type.ends_with("json"), "a JSON Content-Type", kind)?,
            _ => {
                let wanted = self.session.dialect.error_content_type();
                ensure(
                    media_type == wanted,
                    format!("an error of type {wanted}"),
                    kind,
                )?;
                let repeated = response.json["status"].as_u64().unwrap_or(status.into());
                ensure(
                    repeated == u64::from(status),
                    format!("`status` {status} in the error, or none"),
                    repeated,
                )?;
            }
        }

        if expected.json["portal_time"].is_null() || expected.status != status {
            return Ok(());
        }
        let now = self.session.now();
        let time = Timestamp::deserialize(&response.json["portal_time"]).ok();
        ensure(
            time.is_some_and(|it| {
                it.unix_seconds().abs_diff(now.unix_seconds()) <= CLOCK_TOLERANCE_SECONDS
            }),
            format!("portal_time near {now}"),
            time.map_or("no valid time".to_owned(), |it| it.to_string()),
        )
    }

    /// An agent can update itself after a 426 only if it gets the manifest of the release in it.
    async fn fetch_required_release(&mut self, node: usize, error: &Response) -> Flow {
        let version = error.json["release"].as_str().unwrap_or_default();
        let differs = |received| {
            Topic::Requests.differs(Effect::None, "a published release in the 426", received)
        };
        if canonical_route(&format!("/releases/{version}/manifest")).is_none() {
            return self.record([differs("no valid `release`".to_owned())]);
        }
        let is_missing =
            !self.releases.is_empty() && self.is_release_missing(node, version).await?;
        self.record(is_missing.then(|| differs("a release whose manifest gets 404".to_owned())))
    }
}
