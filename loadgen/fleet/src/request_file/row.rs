//! One request, and its line in the file.
//!
//! No cell is ever empty, and each column has one form. pandas and DuckDB choose a column's type
//! from its first rows, and would otherwise warn or fail at the first failure of a long run.

use std::borrow::Cow;
use std::fmt::{self, Write as _};
use std::sync::Arc;

use agent_drive::secrets::redact_known;
use agent_drive::secrets::{is_secret_label, redact_start};
use protocol::endpoint::Endpoint;
use protocol::id::{AgentId, ClusterId, NodeName};
use protocol::label::Label as _;
use protocol::outcome::Outcome;
use protocol::text::printable;
use protocol::time::Timestamp;
use redaction::{REDACTED, SecretSet};
use results::Micros;
use results::run::RowCounts;

use super::Batch;

/// DuckDB honours quotes only if the first rows have one, so one name is quoted.
const COLUMNS: &str = "sent_at,due_s,sent_s,agent,cluster,population,agent_id,endpoint,\
    status,outcome,counted_as,response_ms,held_ms,measured,request_id,portal_request_id,\"fault\"";

/// The text of a cell without a value. Neither pandas nor DuckDB takes it for a missing value.
const NONE: &str = "none";
/// The length of a timestamp up to its seconds.
const WHOLE_SECONDS_BYTES: usize = "2027-01-15T10:00:00".len();

/// The longest value of a recorded header in the file.
const HEADER_BYTES_MAX: usize = 128;

/// The first line of the file, with a column for each recorded response header.
pub(super) fn first_line(headers: &[String]) -> String {
    let mut line = COLUMNS.to_owned();
    for name in headers {
        let is_taken = COLUMNS.split(',').any(|it| it.trim_matches('"') == name);
        line.extend([",", if is_taken { "header_" } else { "" }, name]);
    }
    line + "\n"
}

/// A request that has ended.
#[derive(Debug, Clone)]
pub(crate) struct Row {
    pub(crate) agent: Arc<Agent>,
    pub(crate) endpoint: Endpoint,
    pub(crate) outcome: Outcome,
    pub(crate) counted_as: CountedAs,
    pub(crate) due: Micros,
    /// Includes `held`, so that it matches the target's log.
    pub(crate) sent: Micros,
    pub(crate) ended: Micros,
    /// How long a fault in front of an external target held the request back.
    pub(crate) held: Micros,
    /// Whether it was due in the measurement window.
    pub(crate) is_measured: bool,
    pub(crate) observed: Observations,
}

/// What is learned about a request while it is in flight.
#[derive(Debug, Clone, Default)]
pub(crate) struct Observations {
    pub(crate) status: Option<u16>,
    pub(crate) request_id: Option<String>,
    /// Not redacted yet.
    pub(crate) portal_request_id: Option<String>,
    /// The names of the rules that acted on it.
    pub(crate) faults: Vec<String>,
    /// The values of the recorded headers, not redacted yet. Empty without a response.
    pub(crate) headers: Vec<Option<String>>,
}

/// How the summary's table counts a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CountedAs {
    Success,
    Error,
    Injected,
    Aborted,
}

impl CountedAs {
    pub(crate) fn of(outcome: Outcome, is_injected: bool) -> Self {
        match outcome {
            Outcome::Aborted => Self::Aborted,
            _ if outcome.is_success() => Self::Success,
            _ if is_injected => Self::Injected,
            _ => Self::Error,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Error => "error",
            Self::Injected => "injected",
            Self::Aborted => "aborted",
        }
    }
}

/// The sender of a request. Its rows share this value until it gets another ID.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeName,
    pub(crate) id: Option<AgentId>,
    /// The columns from `agent` to `agent_id`.
    cells: String,
}

impl Agent {
    pub(crate) fn new(
        cluster: ClusterId,
        node: NodeName,
        population: &str,
        id: Option<AgentId>,
    ) -> Self {
        let id_cell = id.as_ref().map(|id| portal_cell(id.as_str()));
        let cells = format!(
            "{},{},{},{}",
            cell(node.as_str()),
            cell(cluster.as_str()),
            cell(population),
            id_cell.as_deref().unwrap_or(NONE),
        );
        Self {
            cluster,
            node,
            id,
            cells,
        }
    }
}

impl Row {
    pub(crate) fn count_in(&self, counts: &mut RowCounts) {
        counts.requests[self.endpoint] += 1;
        match self.counted_as {
            CountedAs::Error => counts.errors[self.endpoint] += 1,
            CountedAs::Injected => counts.injected[self.endpoint] += 1,
            CountedAs::Success | CountedAs::Aborted => {}
        }
    }
}

/// Builds a [`Batch`].
#[derive(Debug)]
pub(crate) struct RowFormatter {
    started_at: Timestamp,
    /// For each recorded header, whether its name says that it carries a credential.
    secret_headers: Vec<bool>,
    batch: Batch,
}

impl RowFormatter {
    /// `started_at` is the time in UTC at which the run's clock was zero.
    pub(crate) fn new(started_at: Timestamp, headers: &[String]) -> Self {
        Self {
            started_at,
            secret_headers: headers.iter().map(|it| is_secret_label(it)).collect(),
            batch: Batch::default(),
        }
    }

    pub(crate) fn add(&mut self, row: &Row) {
        row.count_in(&mut self.batch.rows);
        self.write_line(row)
            .expect("writing to a string cannot fail");
    }

    pub(crate) fn finish(self) -> Batch {
        self.batch
    }

    fn write_line(&mut self, row: &Row) -> fmt::Result {
        let text = &mut self.batch.text;

        // A timestamp omits a fraction of zero, and `pandas.to_datetime` rejects mixed forms.
        let sent_ms = self.started_at.unix_ms() + (row.sent.0 / 1_000).cast_signed();
        let line_start = text.len();
        write!(text, "{}", Timestamp::from_unix_ms(sent_ms))?;
        text.truncate(line_start + WHOLE_SECONDS_BYTES);
        write!(text, ".{:03}Z", sent_ms.rem_euclid(1_000))?;

        let observed = &row.observed;
        let portal_request_id = observed.portal_request_id.as_deref().map(portal_cell);
        let faults = (!observed.faults.is_empty()).then(|| observed.faults.join(";"));
        write!(
            text,
            ",{},{},{},{},{},{},{},{},{},{},{},{},{}",
            Seconds(row.due),
            Seconds(row.sent),
            row.agent.cells,
            row.endpoint.label(),
            observed.status.unwrap_or(0),
            row.outcome.label(),
            row.counted_as.label(),
            Milliseconds(row.ended.since(row.due + row.held)),
            Milliseconds(row.held),
            row.is_measured,
            observed.request_id.as_deref().unwrap_or(NONE),
            portal_request_id.as_deref().unwrap_or(NONE),
            faults.as_deref().map_or(Cow::Borrowed(NONE), cell),
        )?;
        for (position, is_secret) in self.secret_headers.iter().enumerate() {
            match observed.headers.get(position).and_then(Option::as_deref) {
                None => write!(text, ",{NONE}")?,
                Some(_) if *is_secret => write!(text, ",{}", cell(REDACTED))?,
                Some(value) => {
                    let value = redact_start(value, HEADER_BYTES_MAX, &SecretSet::default());
                    write!(text, ",{}", portal_cell(&value))?;
                }
            }
        }
        writeln!(text)
    }
}

struct Seconds(Micros);

impl fmt::Display for Seconds {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Micros(micros) = self.0;
        write!(
            formatter,
            "{}.{:06}",
            micros / 1_000_000,
            micros % 1_000_000
        )
    }
}

struct Milliseconds(Micros);

impl fmt::Display for Milliseconds {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Micros(micros) = self.0;
        write!(formatter, "{}.{:03}", micros / 1_000, micros % 1_000)
    }
}

/// The cell for an ID that the portal chose. A column of numbers would break at its first
/// [`NONE`], so a number is marked as text.
fn portal_cell(id: &str) -> String {
    let id = redact_known(id);
    if !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        format!("'{id}")
    } else {
        cell(&id).into_owned()
    }
}

/// Makes any text one cell on one line. A leading apostrophe keeps a spreadsheet from evaluating
/// it, and a reader from taking it for a missing value.
fn cell(text: &str) -> Cow<'_, str> {
    const MISSING: [&str; 8] = ["", NONE, "null", "na", "n/a", "#n/a", "<na>", "nan"];
    let needs_apostrophe = text.trim_start().starts_with(['=', '+', '-', '@', '\''])
        || MISSING.iter().any(|word| text.eq_ignore_ascii_case(word));
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    if !needs_apostrophe && text.bytes().all(is_plain) {
        return Cow::Borrowed(text);
    }

    let apostrophe = if needs_apostrophe { "'" } else { "" };
    let escaped = printable(text).replace('"', "\"\"");
    Cow::Owned(format!("\"{apostrophe}{escaped}\""))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A successful sync of `nodes-1`, which was sent and ended at these times.
    pub(in crate::request_file) fn sync(sent_ms: u64, ended_ms: u64) -> Row {
        let agent = Agent::new(
            "clu_nodes-1".parse().unwrap(),
            "nodes-1".parse().unwrap(),
            "nodes",
            Some("agt_1".parse().unwrap()),
        );
        Row {
            agent: Arc::new(agent),
            endpoint: Endpoint::Sync,
            outcome: Outcome::Ok,
            counted_as: CountedAs::Success,
            due: Micros::from_ms(sent_ms),
            sent: Micros::from_ms(sent_ms),
            ended: Micros::from_ms(ended_ms),
            held: Micros::ZERO,
            is_measured: true,
            observed: Observations::default(),
        }
    }

    #[test]
    fn line_has_every_column_and_fixed_forms() {
        let mut row = sync(1_750, 1_800);
        row.due = Micros(1_249_990);
        row.held = Micros::from_ms(500);
        row.observed.status = Some(200);
        row.observed.faults = vec!["slow".to_owned(), "flip".to_owned()];
        let mut formatter = RowFormatter::new("2027-01-15T10:00:00.250Z".parse().unwrap(), &[]);
        formatter.add(&row);

        let text = formatter.finish().text;
        assert_eq!(
            text,
            "2027-01-15T10:00:02.000Z,1.249990,1.750000,nodes-1,clu_nodes-1,nodes,agt_1,sync,200,\
             ok,success,50.010,500.000,true,none,none,\"slow;flip\"\n"
        );
        assert_eq!(text.split(',').count(), COLUMNS.split(',').count());
    }

    #[test]
    fn text_stays_one_inert_cell() {
        for (text, expected) in [
            ("nodes-1", "nodes-1"),
            ("nonesuch", "nonesuch"),
            ("a,\"b\"", r#""a,""b""""#),
            ("Größe=1", "\"Größe=1\""),
            ("=1+1", "\"'=1+1\""),
            (" @x", "\"' @x\""),
            ("-1", "\"'-1\""),
            ("none", "\"'none\""),
            ("NULL", "\"'NULL\""),
            ("", "\"'\""),
        ] {
            assert_eq!(cell(text), expected);
        }
        assert!(!cell("a\r\nb\t\u{1b}").contains(char::is_control));
    }

    #[test]
    fn portal_ids_lose_secrets_and_stay_text() {
        agent_drive::secrets::add_credential("row-test-credential-4711");
        assert!(!portal_cell("id row-test-credential-4711").contains("4711"));
        assert_eq!(portal_cell("12345"), "'12345");
        let uuid = "0b5c1f6e-3c57-4d0e-9a51-7f0c2d9e8b14";
        assert_eq!(portal_cell(uuid), uuid);
    }
}
