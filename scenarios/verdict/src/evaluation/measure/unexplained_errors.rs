//! Chooses the recorded exchanges of the errors that no fault explains.

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::diagnosis::Incident;
use results::traffic::{Origin, RecordedExchange, Symptom};
use results::{ExchangePool, Micros, RunResult};

/// An exchange has the time of the wall clock, and an incident that of the run's clock.
const SLACK: Micros = Micros::from_ms(500);

/// The first failed requests of each endpoint and status, except the injected ones, in the order in
/// which they were sent.
pub(super) fn unexplained_errors(
    pool: &ExchangePool,
    result: &RunResult,
    incidents: &[Incident],
) -> Vec<RecordedExchange> {
    let is_unexplained = |(endpoint, exchange): &(Endpoint, &RecordedExchange)| {
        let elapsed_ms = exchange.at.unix_ms() - result.run.started_at.unix_ms();
        let sent_at = Micros::from_ms(elapsed_ms.try_into().unwrap_or(0));
        let mut origins = incidents
            .iter()
            .filter(|incident| includes(incident, *endpoint, exchange.status, sent_at))
            .map(|incident| incident.origin)
            .peekable();
        match origins.peek() {
            Some(_) => origins.any(|origin| origin != Origin::Injected),
            // A fault in front of an external target leaves no exchange. The embedded portal's
            // faults do, and only an incident tells them from other errors.
            None => result.run.portal.is_some(),
        }
    };

    let unexplained = pool.failed_requests().filter(is_unexplained);
    let mut exchanges: Vec<_> = unexplained.map(|(_, exchange)| exchange.clone()).collect();
    exchanges.sort_by_key(|exchange| exchange.at);
    exchanges
}

/// Whether a failed request is one of the incident's.
fn includes(incident: &Incident, endpoint: Endpoint, status: Option<u16>, sent_at: Micros) -> bool {
    let Some(measured) = &incident.measured else {
        return false;
    };
    let has_symptom = match measured.symptom {
        Symptom::NoResponse => status.is_none(),
        Symptom::Error {
            outcome: Outcome::BrokenAnswer,
            ..
        } => matches!(status, None | Some(200..=299)),
        Symptom::Error { status: its, .. } => its == status,
        _ => false,
    };
    let period = measured.first_us.since(SLACK)..=measured.last_us + SLACK;
    has_symptom && incident.endpoints == [endpoint] && period.contains(&sent_at)
}
