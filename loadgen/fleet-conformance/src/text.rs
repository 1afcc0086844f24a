//! The case for awkward but valid text in reports, which needs no adapter.

use fleet::content::{report_as_sent, report_difference};
use serde_json::json;

use super::Basis::Project;
use super::message::Request;
use super::{Case, Check, Session, ensure_none};

pub(super) const CASES: &[Case] = &[Case {
    id: "report-text",
    basis: Project,
    rule: "WIRE-6",
    summary: "a report with any text is accepted, and unchanged if shown",
    check: report_text,
}];

/// Text that a narrow column, a three-byte encoding, trimming, normalizing or escaping would
/// change.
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
    if portal.adapter().is_err() {
        return Ok(());
    }
    let report = report_as_sent(&portal.dialect, &report);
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
