//! Cases for awkward but valid text in reports and events.

use serde_json::json;

use super::Basis::Project;
use super::message::Request;
use super::operations::start_operation;
use super::{Case, Check, Session, ensure_none};
use crate::content::{TEXT_FIELDS, report_difference, text_fingerprint};

pub(super) const CASES: &[Case] = &[
    Case {
        id: "report-text",
        basis: Project,
        rule: "WIRE-6",
        summary: "a report with any text is accepted, and unchanged if shown",
        check: report_text,
    },
    Case {
        id: "events-text",
        basis: Project,
        rule: "OPS-8",
        summary: "an event with any text is accepted, and unchanged if shown",
        check: events_text,
    },
];

/// Text that a narrow column, a three-byte encoding, trimming, normalizing or escaping would change.
fn lines() -> [String; 4] {
    [
        " \"quoted\" it's C:\\new\ttab <nil> &amp; 100%s {0} ".to_owned(),
        "Zo\u{eb} Zoe\u{308} \u{65e5}\u{672c} \u{1f680} \u{2028} \u{fffd}".to_owned(),
        "\u{1b}[31mred\u{1b}[0m".to_owned(),
        "long ".repeat(100),
    ]
}

fn report_text(portal: &mut Session) -> Check {
    let agent = portal.new_agent()?;
    let mut report = portal.report(&agent);
    report["problems"] = json!(lines());
    report["document"]["message"] = json!(lines().join("\n"));
    portal
        .call(&agent, Request::post("/sync", &report))?
        .accepted()?;
    if !portal.has_control() {
        return Ok(());
    }
    let compare = |portal: &mut Session| {
        let stored =
            portal.control(async |it| it.last_reports([&agent.id].into_iter()).await.remove(0))?;
        Ok(stored.and_then(|it| report_difference(&report, &it)))
    };
    ensure_none(
        "the report as sent",
        portal.allowing_lag(compare, Option::is_none)?,
    )
}

fn events_text(portal: &mut Session) -> Check {
    let (agent, id) = start_operation(portal)?;
    let event = json!({"sequence": 1, "at": portal.now(), "step": null, "state": "failed", "message": lines().join("\n"), "log_tail": lines()});
    portal
        .call(
            &agent,
            Request::post(
                &format!("/operations/{id}/events"),
                json!({"events": [event]}),
            ),
        )?
        .field("/accepted_sequence", &json!(1))?;
    let stored = portal
        .control(async |it| it.operation_body(&id).await)?
        .unwrap_or_default();
    let is_changed = |name: &&str| {
        stored["events"][0]
            .get(name)
            .is_some_and(|it| text_fingerprint(it) != text_fingerprint(&event[name]))
    };
    ensure_none(
        "the event as sent",
        TEXT_FIELDS
            .into_iter()
            .find(is_changed)
            .map(|name| format!("{name} has another value")),
    )
}
