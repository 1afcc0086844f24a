//! What goes wrong with a request and its answer, as the rules in force say ([`scenario::fault`]).
//!
//! A shell asks [`Portal::strikes`] what strikes a request; mostly that is nothing. Else it waits for [`Strikes::delay`] and
//! for as long as the portal stands still ([`Strikes::stands_still`]), has
//! [`Strikes::prepare`] do what comes first, gets the answer from [`Strikes::answer`] and has its bytes made wrong by
//! [`Strikes::garble`]. What becomes of them on the wire is a [`Script`]. On this way a fault that changes nothing drops out: it
//! has not struck.
//!
//! - `twist`: documents, operations and manifests that are other ones.
//! - `bytes`: JSON and headers that are wrong.
//! - [`relay`]: the same faults in front of an external portal or Manager.
//! - [`script`]: what is sent of an answer, when, and how its connection ends.

mod bytes;
mod date;
pub mod relay;
pub mod script;
mod twist;

use core::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use protocol::dialect::{Dialect, Message};
use protocol::endpoint::{self, Endpoint};
use protocol::id::{AgentId, ReleaseVersion};
use protocol::pbx::call::Request;
use protocol::problem::{Problem, ProblemCode};
use protocol::time::Timestamp;
use scenario::fault::kind::{Cut, Operation, Problem as ProblemFault, Redirect, Snapshot};
use scenario::fault::rules::{AgentIdentifiers, ClearedFlag};
use scenario::fault::{ActiveRule, Fault, FaultContext, FaultSite, TriggeredFault};

use crate::answer::{Answer, Content, Encoded, Explanation, Refused};
use crate::portal::Portal;
use crate::request::{Body, PortalNow, RawRequest};
use crate::state::Changes;
use script::{Script, Step};

/// What a code that owes one says of how long to wait, where the rule does not.
const RETRY_AFTER_SECONDS: u64 = 30;
/// How long whatever a fault holds waits at a time: the rule may be taken back meanwhile.
pub const LOOKS_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// The faults that strike one request.
#[derive(Debug, Clone)]
pub struct Strikes {
    struck: Vec<TriggeredFault>,
    whose: Whose,
    endpoint: Option<Endpoint>,
    /// The target that was asked; empty where a request has no bytes.
    target: String,
}

/// Whose request it is, as far as it says so.
#[derive(Debug, Clone, Default)]
struct Whose {
    agent: Option<AgentId>,
    node: Option<String>,
    cluster: Option<String>,
}

impl Portal {
    /// What strikes a request; none almost always.
    pub fn strikes(&self, request: &RawRequest<'_>, now: PortalNow) -> Option<Strikes> {
        if !self.has_faults.load(Relaxed) {
            return None;
        }
        let dialect = &self.settings().dialect;
        let route = endpoint::route(dialect, request.method, request.target).ok();
        let endpoint = route.map(|route| route.endpoint);
        let whose = Whose::of(request, endpoint, dialect, |agent| self.whose(agent));
        let strikes = self.strike(whose, endpoint, now, |fault, whose| {
            self.can_do(fault, whose)
        })?;
        Some(Strikes {
            target: request.target.to_owned(),
            ..strikes
        })
    }

    /// The same for a request without bytes.
    pub fn strikes_typed(
        &self,
        agent: Option<&AgentId>,
        request: &Request,
        now: PortalNow,
    ) -> Option<Strikes> {
        if !self.has_faults.load(Relaxed) {
            return None;
        }
        let whose = match (request, agent) {
            (Request::Enroll(request), _) => Whose {
                agent: None,
                node: Some(request.node_name.to_string()),
                cluster: Some(request.cluster_id.to_string()),
            },
            (_, Some(agent)) => self.whose(agent.clone()),
            (_, None) => Whose::default(),
        };
        self.strike(whose, Some(request.endpoint()), now, |fault, whose| {
            self.can_do(fault, whose)
        })
    }

    /// What strikes a connection that is made now from there: a fault of TLS, or the address is closed.
    pub fn strikes_connection(&self, from: IpAddr, now: PortalNow) -> Option<Fault> {
        if !self.has_faults.load(Relaxed) {
            return None;
        }
        let from = from.to_canonical().to_string();
        let meeting = FaultContext {
            site: FaultSite::Connection,
            // Before it says who it is, a node is where it calls from.
            who: AgentIdentifiers {
                node: Some(&from),
                ..AgentIdentifiers::default()
            },
            endpoint: None,
            step: None,
            at_ms: now.monotonic_ms,
        };
        let struck = self.board().trigger_first(&meeting)?;
        Some(struck.rule.fault.clone())
    }

    /// Whether the portal's address is closed at a moment of the monotonic clock.
    pub fn is_closed(&self, at_ms: u64) -> bool {
        self.has_faults.load(Relaxed)
            && self.closed_times().into_iter().any(|(from_ms, until_ms)| {
                from_ms <= at_ms && until_ms.is_none_or(|until_ms| at_ms < until_ms)
            })
    }

    /// When the portal's address is closed, by the monotonic clock: from then, until then.
    pub fn closed_times(&self) -> Vec<(u64, Option<u64>)> {
        let board = self.board();
        let closing = board.rules().iter();
        let closing = closing.filter(|held| held.rule.fault == Fault::Refuse);
        closing.map(ActiveRule::active_period).collect()
    }

    fn strike(
        &self,
        whose: Whose,
        endpoint: Option<Endpoint>,
        now: PortalNow,
        can_do: impl Fn(&Fault, &Whose) -> bool,
    ) -> Option<Strikes> {
        let meeting = FaultContext {
            site: FaultSite::Request,
            who: AgentIdentifiers {
                agent: whose.agent.as_ref(),
                node: whose.node.as_deref(),
                cluster: whose.cluster.as_deref(),
            },
            endpoint,
            step: None,
            at_ms: now.monotonic_ms,
        };
        let can_do = |fault: &Fault| can_do(fault, &whose);
        let struck = self.board().trigger(&meeting, can_do);
        (!struck.is_empty()).then_some(Strikes {
            struck,
            whose,
            endpoint,
            target: String::new(),
        })
    }

    fn whose(&self, agent: AgentId) -> Whose {
        let shard = self.shard(self.settings().shards.of_agent(&agent));
        let known = shard.state.agents.get(&agent);
        Whose {
            node: known.map(|known| known.node_name.to_string()),
            cluster: known.map(|known| known.cluster.to_string()),
            agent: Some(agent),
        }
    }
}

impl Whose {
    /// The sender that a request claims; `look_up` finds the node of an enrolled agent.
    fn of(
        request: &RawRequest<'_>,
        endpoint: Option<Endpoint>,
        dialect: &Dialect,
        look_up: impl FnOnce(AgentId) -> Self,
    ) -> Self {
        match (endpoint, request.body) {
            (Some(Endpoint::Enroll), Body::Complete(body)) => enrolls(
                &dialect
                    .to_canonical(Message::EnrollRequest, body)
                    .unwrap_or_default(),
            ),
            (Some(Endpoint::CheckIn), Body::Complete(body)) => checks_in(body),
            _ => header(request, dialect.header_agent_id())
                .and_then(|agent| agent.parse().ok())
                .map_or_else(Self::default, look_up),
        }
    }
}

fn header<'a>(request: &RawRequest<'a>, name: &str) -> Option<&'a str> {
    let (_, value) = request
        .headers
        .iter()
        .find(|(given, _)| given.eq_ignore_ascii_case(name))?;
    std::str::from_utf8(value).ok()
}

/// Whose a check-in is, by what it says: a site is a cluster of its own.
fn checks_in(body: &[u8]) -> Whose {
    let body: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let hostname = body.get("hostname").and_then(serde_json::Value::as_str);
    Whose {
        agent: None,
        node: hostname.map(str::to_owned),
        cluster: body.get("siteId").map(|site| format!("site_{site}")),
    }
}

/// Whose an enrollment is, by what it says.
fn enrolls(body: &[u8]) -> Whose {
    let body: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let text = |name: &str| body.get(name)?.as_str().map(str::to_owned);
    Whose {
        agent: None,
        node: text("node_name"),
        cluster: text("cluster_id"),
    }
}

impl Strikes {
    /// The faults, in the order of their rules.
    pub fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.struck.iter().map(|struck| &struck.rule.fault)
    }

    /// The names of their rules.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.struck.iter().map(|struck| struck.rule.name.as_str())
    }

    /// Whether the rules have been taken back that can hold an answer.
    pub fn taken_back(&self) -> impl Iterator<Item = &ClearedFlag> {
        let holds = |struck: &&TriggeredFault| {
            matches!(
                struck.rule.fault,
                Fault::Hang(_) | Fault::Slow(_) | Fault::Framing(_)
            )
        };
        (self.struck.iter().filter(holds)).map(|struck| &struck.taken_back)
    }

    /// How long the request waits before it is looked at: delays add up, those whose rule was taken back count no more.
    pub fn delay(&self) -> Duration {
        let delays = (self.struck.iter())
            .filter(|struck| !struck.taken_back.is_set())
            .filter_map(|struck| match &struck.rule.fault {
                Fault::Delay(cost) => Some(cost.at(struck.draw)),
                _ => None,
            });
        delays.sum()
    }

    /// How long the request waits at least, from now, since the portal stands still; nothing once it does no more. Whoever
    /// waits asks again then: the rule may be taken back at any time.
    pub fn stands_still(&self, portal: &Portal, now: PortalNow) -> Option<Duration> {
        let mut pauses = (self.struck.iter()).filter(|struck| struck.rule.fault == Fault::Pause);
        let board = pauses.clone().next().is_some().then(|| portal.board())?;
        let left = pauses.find_map(|struck| board.remaining(struck, now.monotonic_ms))?;
        Some(left.min(LOOKS_AGAIN_AFTER))
    }

    /// How long to wait before checking again whether a request that has `waited` is still delayed or paused; none once it
    /// may proceed.
    pub fn next_wait(&self, portal: &Portal, waited: Duration, now: PortalNow) -> Option<Duration> {
        match self.delay().saturating_sub(waited) {
            Duration::ZERO => self.stands_still(portal, now),
            left => Some(left.min(LOOKS_AGAIN_AFTER)),
        }
    }

    /// Whether not all of an answer arrives that was [garbled](Self::garble), since a fault ends the connection before.
    pub fn cut_off(&self) -> bool {
        self.faults().any(|fault| fault.cut().is_some())
    }

    /// What happens at the portal before it looks at the request.
    pub fn prepare(&mut self, portal: &Portal, now: PortalNow) -> Vec<Changes> {
        let mut prepared = Vec::new();
        keep(&mut self.struck, portal, |struck| {
            let changes = match &struck.rule.fault {
                Fault::Revoke => self.whose.revoke(portal, now),
                Fault::Operation(Operation::Second) => {
                    prepared.extend(self.whose.hand_out_next(portal, now));
                    return true;
                }
                Fault::Operation(new @ (Operation::Unknown | Operation::WeakKey)) => {
                    self.whose.post(*new, portal, now)
                }
                _ => return true,
            };
            let is_done = changes.is_some();
            prepared.extend(changes);
            is_done
        });
        prepared
    }

    /// The answer; `ask` asks the portal, at the moment that its clock is to show.
    pub fn answer(
        &mut self,
        portal: &Portal,
        now: PortalNow,
        ask: impl FnOnce(PortalNow) -> (Answer, Changes),
    ) -> (Answer, Changes) {
        if let Some(instead) = self.instead(portal, now) {
            return instead;
        }
        let (mut answer, changes) = ask(self.clocked(now));
        keep(&mut self.struck, portal, |struck| {
            self.whose.twist(&struck.rule.fault, portal, &mut answer)
        });
        (answer, changes)
    }

    /// What is answered in the place of whoever was asked, the portal or the Manager beside it; none if they answer.
    pub fn instead(&self, portal: &Portal, now: PortalNow) -> Option<(Answer, Changes)> {
        let unheard = |status| Content::Unheard {
            status,
            explanation: Box::new(self.explanation()),
        };
        // They hide each other, so there is one at most.
        let content = self.faults().find_map(|fault| match fault {
            Fault::Problem(problem) => {
                let latest = || portal.releases().latest().clone();
                let time = portal.moment(self.clocked(now)).time;
                Some(self.refused(refusal(problem, latest, time)))
            }
            Fault::Page(status) | Fault::Redirect(Redirect { status, .. }) => {
                u16::try_from(*status).ok().map(unheard)
            }
            _ => (fault.cut() == Some(Cut::Before)).then(|| unheard(0)),
        })?;
        let answer = Answer {
            endpoint: self.endpoint,
            agent: None,
            content,
        };
        Some(portal.counted((answer, Changes::default())))
    }

    /// Whether the Manager's snapshot is to be another one.
    pub fn wants_snapshot(&self) -> bool {
        self.faults()
            .any(|fault| matches!(fault, Fault::Snapshot(_)))
    }

    /// Has `twists` make it another one, if a fault wants that; it tells whether it did.
    pub fn twist_snapshot(&mut self, portal: &Portal, mut twists: impl FnMut(Snapshot) -> bool) {
        keep(&mut self.struck, portal, |struck| {
            match &struck.rule.fault {
                Fault::Snapshot(snapshot) => twists(*snapshot),
                _ => true,
            }
        });
    }

    /// Makes an answer's bytes wrong. After that it is known which of the faults have struck.
    pub fn garble(&mut self, portal: &Portal, encoded: &mut Encoded, now: PortalNow) {
        let shown = self.clocked(now).wall;
        let date = self.faults().fold(shown, |date, fault| match fault {
            Fault::DateOffsetMs(off_ms) => {
                Timestamp::from_unix_ms(shown.unix_ms().saturating_add(*off_ms))
            }
            _ => date,
        });
        keep(&mut self.struck, portal, |struck| {
            let age_ms = now.monotonic_ms.saturating_sub(struck.since_ms);
            let began_ms = (shown.unix_ms()).saturating_sub_unsigned(age_ms);
            let occasion = bytes::Occasion {
                time: shown,
                date,
                began: Timestamp::from_unix_ms(began_ms),
                draw: struck.draw,
                target: &self.target,
            };
            let before = encoded.clone();
            bytes::garble_in(
                &portal.settings().dialect,
                self.endpoint,
                &struck.rule.fault,
                encoded,
                &occasion,
            );
            match &struck.rule.fault {
                Fault::ContentType(_) | Fault::Json(_) => *encoded != before,
                Fault::Clock(clock) => clock.total_offset_ms(age_ms) != 0,
                _ => true,
            }
        });
        self.keep_seen(portal, encoded);
    }

    /// Lets go of what makes no difference on the wire: a cut or a bit behind the answer's end, an empty body in pieces.
    fn keep_seen(&mut self, portal: &Portal, encoded: &Encoded) {
        let Some(script) = Script::of(self.faults()) else {
            return;
        };
        let written = encoded.written();
        let all = script.steps(written.clone());
        if all.is_endless() {
            return;
        }
        let all: Vec<Step> = all.collect();
        let mut at = 0;
        while let Some(struck) = self.struck.get(at) {
            let others = self.faults().enumerate();
            let others = others.filter_map(|(number, it)| (number != at).then_some(it));
            let others = Script::of(others).unwrap_or_default();
            let is_unseen = Script::of([&struck.rule.fault]).is_some()
                && others.steps(written.clone()).eq(all.iter().cloned());
            match is_unseen {
                true => portal.spare(&self.struck.remove(at)),
                false => at += 1,
            }
        }
    }

    /// The moment by the clock that the portal has for this request.
    fn clocked(&self, now: PortalNow) -> PortalNow {
        let off = self.struck.iter().map(|struck| match &struck.rule.fault {
            Fault::Clock(clock) => {
                clock.total_offset_ms(now.monotonic_ms.saturating_sub(struck.since_ms))
            }
            _ => 0,
        });
        let time_ms = off.fold(now.wall.unix_ms(), i64::saturating_add);
        PortalNow {
            wall: Timestamp::from_unix_ms(time_ms),
            ..now
        }
    }

    fn refused(&self, problem: Problem) -> Content {
        let allow = self.endpoint.map(Endpoint::method);
        Content::Refused(Box::new(Refused {
            allow: allow.filter(|_| problem.code == ProblemCode::MethodNotAllowed),
            explanation: self.explanation(),
            problem,
        }))
    }

    fn explanation(&self) -> Explanation {
        let names: Vec<&str> = self.names().collect();
        Explanation {
            rule: "fault",
            expected: "no fault (the request may have been valid)".to_owned(),
            came: format!(
                "a request that triggered the fault `{}`",
                names.join("`, `")
            ),
            signature: None,
        }
    }
}

/// Does each fault in its turn, and lets go of those that `does` nothing with: they have not struck.
fn keep(
    struck: &mut Vec<TriggeredFault>,
    portal: &Portal,
    mut does: impl FnMut(&TriggeredFault) -> bool,
) {
    let idle = struck.extract_if(.., |struck| !does(struck));
    idle.for_each(|struck| portal.spare(&struck));
}

/// A refusal of the table, with all that belongs to its code.
fn refusal(
    fault: &ProblemFault,
    latest: impl FnOnce() -> ReleaseVersion,
    time: Timestamp,
) -> Problem {
    let mut problem = Problem::new(fault.code, "rejected by an injected fault");
    let told_ms = time.unix_ms().saturating_add(fault.portal_time_offset_ms);
    match fault.code {
        ProblemCode::ClockSkew => problem.portal_time = Some(Timestamp::from_unix_ms(told_ms)),
        ProblemCode::ProtocolTooOld => {
            problem.release = Some(fault.release.clone().unwrap_or_else(latest));
        }
        ProblemCode::TooManyRequests if fault.retry_after.is_none() => {
            problem.retry_after_seconds = Some(RETRY_AFTER_SECONDS);
        }
        _ => {}
    }
    problem
}
