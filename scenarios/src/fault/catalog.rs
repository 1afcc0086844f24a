//! The kinds of fault. The doc comments in the macros also generate `docs/faults.md` and the JSON
//! Schema.

use std::time::Duration;

use toml::de::DeValue;

use protocol::id::ReleaseVersion;
use protocol::internal::string_enum;
use protocol::problem::ProblemCode;
use serde_json::{Value, json};

use crate::form::leaf::{self, Count, HeaderLine, Positive, Span, impl_keyword, read_duration};
use crate::form::{FromToml, Located, Node, Reader, choice, table};
use crate::node::Cost;
use crate::share::Share;

/// A byte offset in a response, from 0, including the status line.
type Byte = Count<0, 1_048_576>;
/// A final HTTP status.
type Status = Count<200, 599>;
/// A clock offset in milliseconds, up to a hundred years in either direction.
pub(crate) type Offset = leaf::Offset<-3_155_760_000_000, 3_155_760_000_000>;
/// The seconds of a `Retry-After`.
type Seconds = Count<0, { i64::MAX }>;

choice! {
    /// The fault to inject.
    #[derive(PartialEq)]
    pub enum Fault {
        words {
            /// The portal's port is closed while the rule is active. Of `when`, only `after` applies. Refused connections are
            /// not counted.
            Refuse = "refuse";
            /// The agent is revoked before its request is processed.
            Revoke = "revoke";
            /// The portal holds requests until the rule ends, and then processes them.
            Pause = "pause";
            /// The node cannot connect to the portal.
            Partition = "partition";
            /// The cluster's Kubernetes API does not respond (FAIL-2).
            ApiDown = "api_down";
            /// After booting a new image, the node's system Deployments never become available (OP-6).
            Unhealthy = "unhealthy";
        }
        tables {
            /// Delays the request before processing: by a fixed time, by {uniform = ["0s", "300ms"]}, or by median and p99 with
            /// {normal = ["50ms", "300ms"]} or {log_normal = ["50ms", "300ms"]}. Delays of several rules add up.
            Delay(Cost) = "delay";
            /// The connection is reset (RST).
            Reset(Cut) = "reset";
            /// The connection is closed (FIN).
            Close(Cut) = "close";
            /// The response stalls and the connection stays open.
            Hang(Cut) = "hang";
            /// The response is sent in small pieces.
            Slow(Slow) = "slow";
            /// Flips the lowest bit of this response byte. "anywhere" flips the highest bit of a random byte, which is always
            /// detectable.
            FlipBit(Bit) = "flip_bit";
            /// The response is invalid HTTP.
            Framing(Framing) = "framing";
            /// The response is valid but unusual HTTP, which agents must accept.
            Http(Http) = "http";
            /// New connections get a TLS error. Of `when`, only `after` and `probability` apply.
            Tls(Tls) = "tls";
            /// Returns a protocol error with its usual fields, without processing the request.
            Problem(Problem) = "problem";
            /// Returns a proxy's HTML page with this status (no body for 204 and 304), without processing the request.
            Page(u64 as Status) = "page";
            /// Returns a redirect, which agents must not follow (WIRE-3), without processing the request.
            Redirect(Redirect) = "redirect";
            /// Sets the response's `Content-Type`. An empty string removes it.
            ContentType(String as HeaderLine) = "content_type";
            /// Alters the response's JSON.
            Json(Json) = "json";
            /// Shifts the portal's clock for the affected requests. Shifts of several rules add up.
            Clock(Clock) = "clock";
            /// Shifts the `Date` header by this many milliseconds, or by a duration. Times in the body stay correct. Offsets add up.
            DateOffsetMs(i64 as Offset) = "date_offset_ms";
            /// Alters the document in a sync response. Unless the fault changes the generation, an agent that already applied
            /// it ignores the change.
            Document(Document) = "document";
            /// Alters the operation in a sync response.
            Operation(Operation) = "operation";
            /// Alters a release manifest.
            Manifest(Manifest) = "manifest";
            /// Alters the Manager's site snapshot.
            Snapshot(Snapshot) = "snapshot";
            /// Disturbs a node task: a step of an operation, enrollment, configuration or update.
            Task(Task) = "task";
            /// The node loses power at a task and reboots.
            Crash(TaskPhase) = "crash";
            /// Corrupts a download.
            Fetch(Fetch) = "fetch";
            /// A node cannot write its files.
            Disk(Disk) = "disk";
            /// Delays the node's boot; same forms as `delay`. Delays of several rules add up.
            BootDelay(Cost) = "boot_delay";
            /// Shifts the node's clock while the rule is active. Shifts of several rules add up.
            NodeClock(Clock) = "node_clock";
            /// Breaks k3s before or after a restore or a rejoin (OP-13, OP-14). Counts those operations.
            K3s(K3s) = "k3s";
        }
    }
}

choice! {
    /// The point at which a request or its response is cut off.
    #[derive(Copy, PartialEq)]
    pub enum Cut {
        words {
            /// After reading the request, before processing it.
            Before = "before";
            /// After processing, before the first response byte: a lost response.
            After = "after";
            /// At a random point of the response.
            Anywhere = "anywhere";
        }
        tables {
            /// After this many bytes of the response.
            Byte(u64 as Byte) = "byte";
            /// After this share of the response.
            Part(Share) = "share";
        }
    }
}

impl Cut {
    /// The number of bytes that are sent of a response with this `length`.
    pub fn bytes_sent(self, length: u64) -> u64 {
        match self {
            // `Anywhere` is resolved to `Part` when the rule triggers.
            Self::Before | Self::After | Self::Anywhere => 0,
            Self::Byte(byte) => byte.min(length),
            Self::Part(share) => share.of(length),
        }
    }
}

/// The response bit to flip.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Bit {
    /// The lowest bit of the byte at this offset.
    OfByte(u64),
    /// The highest bit of the first byte after this share of the response.
    Behind(Share),
    /// The highest bit of a random byte.
    Anywhere,
}

const ANYWHERE: &str = "anywhere";

impl Bit {
    /// The offset of the affected byte in a response with this `length`.
    pub fn byte(self, length: u64) -> u64 {
        match self {
            Self::OfByte(byte) => byte,
            Self::Behind(share) => share.of(length),
            // `Anywhere` is resolved to `Behind` when the rule triggers.
            Self::Anywhere => 0,
        }
    }

    /// The bit's mask within that byte.
    pub fn mask(self) -> u8 {
        match self {
            Self::OfByte(_) => 1,
            Self::Behind(_) | Self::Anywhere => 0x80,
        }
    }
}

impl FromToml for Bit {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text.as_ref() == ANYWHERE => Some(Self::Anywhere),
            DeValue::String(_) => {
                reader.report_type_error(node, "a byte offset from 0, or \"anywhere\"");
                None
            }
            _ => Byte::read(node, reader).map(|byte| Self::OfByte(byte.get())),
        }
    }

    fn schema() -> Value {
        let anywhere = "Flip the highest bit of a random byte.";
        json!({ "oneOf": [Byte::schema(), { "const": ANYWHERE, "description": anywhere }] })
    }
}

table! {
    /// A response that is sent in small pieces.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct Slow {
        /// Bytes per piece. Default 1.
        bytes: u64 as Count<1, 65_536>, or(1);
        /// The interval between pieces.
        every: Duration as Positive, required;
        /// The affected part of the response. Default all.
        part: ResponsePart as ResponsePart, or(ResponsePart::All);
    }
}

string_enum! {
    /// A part of a response.
    pub enum ResponsePart ("response part") {
        /// The whole response, from the first byte of the status line.
        All = "all",
        /// Status line and headers.
        Head = "head",
        /// The body.
        Body = "body",
    }
}
impl_keyword!(ResponsePart);

string_enum! {
    /// A kind of invalid HTTP response.
    pub enum Framing ("framing") {
        /// Chunked, with an invalid size for the second chunk.
        MalformedChunk = "malformed_chunk",
        /// Two `Content-Length` that differ.
        TwoLengths = "two_lengths",
        /// 304 with a body.
        NotModifiedWithBody = "not_modified_with_body",
        /// A body of 300 KiB, which is more than an agent reads (WIRE-2).
        OversizedBody = "oversized_body",
        /// A body that never ends.
        EndlessBody = "endless_body",
        /// A `Content-Encoding: gzip` of 200 KB that unpacks to 200 MB.
        GzipBomb = "gzip_bomb",
        /// The response is sent twice.
        Twice = "twice",
    }
}
impl_keyword!(Framing);

string_enum! {
    /// A valid but unusual form of HTTP response.
    pub enum Http ("HTTP variation") {
        /// Upper-case header names in another order, with an unknown 4 KiB header.
        OtherHead = "other_head",
        /// The `Date` header is missing.
        NoDate = "no_date",
        /// The body is sent in two to five chunks. If possible, one of them ends inside a
        /// character.
        Chunked = "chunked",
        /// The body is sent in two to five writes, split like `chunked`.
        Writes = "writes",
    }
}
impl_keyword!(Http);

table! {
    /// A redirect response.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Redirect {
        /// The HTTP status.
        status: u64 as Count<300, 399>, required;
        /// The `Location` header. Default: the requested URL.
        to: Option<String> as HeaderLine, maybe;
    }
}

string_enum! {
    /// A TLS error.
    pub enum Tls ("TLS fault") {
        /// The certificate has expired.
        Expired = "expired",
        /// The certificate is not valid yet.
        NotYetValid = "not_yet_valid",
        /// The certificate is for another name.
        OtherName = "other_name",
        /// The certificate is signed by an unknown CA.
        UnknownAuthority = "unknown_authority",
        /// The connection is closed in the middle of the handshake.
        Closed = "closed",
        /// Plain HTTP on the TLS port.
        Plain = "plain",
    }
}
impl_keyword!(Tls);

table! {
    /// A protocol error response.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Problem {
        /// The error code.
        code: ProblemCode as ProblemCode, required;
        /// The `Retry-After` value: a duration such as "30s", which is rounded up to seconds, or the header's literal text. The
        /// items of a list are always literal. Default: 30 s for codes that require one.
        retry_after: Option<RetryAfter> as RetryAfter, maybe;
        /// For `protocol_too_old`, the release to update to. Default: the latest. Limit the rule to `enroll` or `sync`, or
        /// agents cannot fetch that release either.
        release: Option<ReleaseVersion> as ReleaseVersion, maybe;
        /// The offset of `portal_time`: milliseconds, or a duration such as "-5m". Default 0.
        portal_time_offset_ms: i64 as Offset, or(0);
        /// Send the status and headers without a body. Default false.
        empty: bool as bool, or(false);
    }
}

/// A `Retry-After` header, which may be invalid.
#[derive(Debug, Clone, PartialEq)]
pub enum RetryAfter {
    /// Literal header values, one per header line. They may be seconds, a past date, invalid or
    /// empty.
    Lines(Vec<String>),
    /// A date: the next multiple of this duration after the rule became active. It is the same for
    /// all agents.
    Date(DateForm, Duration),
}

string_enum! {
    /// An HTTP date format (RFC 9110, 5.6.7).
    pub enum DateForm ("date format") {
        /// `Sun, 06 Nov 1994 08:49:37 GMT`
        Imf = "imf_date",
        /// `Sunday, 06-Nov-94 08:49:37 GMT`
        Rfc850 = "rfc850_date",
        /// `Sun Nov  6 08:49:37 1994`
        Asctime = "asctime_date",
    }
}
impl_keyword!(DateForm);

impl FromToml for RetryAfter {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::Table(_) => {
                let keys: Vec<&str> = DateForm::ALL.iter().map(|form| form.word()).collect();
                let (table, key) = crate::form::read_choice_key(node, &[], &keys, reader)?;
                let form = DateForm::ALL.iter().find(|form| form.word() == key)?;
                let span = table.required::<Span>(key, reader).value()?;
                Some(Self::Date(*form, span.0))
            }
            DeValue::Array(_) => {
                let lines = Vec::<Located<HeaderLine>>::read(node, reader)?;
                Some(Self::Lines(
                    lines.into_iter().map(|at| at.value.0).collect(),
                ))
            }
            DeValue::String(text) => {
                let line = HeaderLine::read(node, reader)?;
                let seconds = read_duration(text).map(|wait| wait.as_secs_f64().ceil().to_string());
                Some(Self::Lines(vec![seconds.unwrap_or(line.0)]))
            }
            DeValue::Integer(_) => {
                let seconds = Seconds::read(node, reader)?;
                Some(Self::Lines(vec![seconds.get().to_string()]))
            }
            _ => {
                reader.report_type_error(
                    node,
                    "a duration, a header value, a list of header values, or a date such as { imf_date = \"30s\" }",
                );
                None
            }
        }
    }

    fn schema() -> Value {
        let date = |form: &DateForm| {
            let help = "The next multiple of this duration after the rule became active; \
                        the same date for all agents.";
            let field = (form.word(), Span::schema(), help, true);
            crate::form::table_schema(help, vec![field])
        };
        let mut alternatives = vec![
            HeaderLine::schema(),
            Seconds::schema(),
            Vec::<Located<HeaderLine>>::schema(),
        ];
        alternatives.extend(DateForm::ALL.iter().map(date));
        json!({ "oneOf": alternatives })
    }
}

string_enum! {
    /// An alteration of a response's JSON.
    pub enum Json ("JSON fault") {
        /// The body begins with a byte order mark.
        ByteOrderMark = "byte_order_mark",
        /// The first field is repeated with another value.
        DoubledMember = "doubled_member",
        /// The object is replaced by an array of its values.
        Array = "array",
        /// Adds unknown fields, which agents must ignore (WIRE-5).
        UnknownMembers = "unknown_members",
        /// An unknown field contains a 40-digit integer.
        LargeNumber = "large_number",
        /// An unknown field contains a string with NUL.
        Nul = "nul",
        /// An unknown field contains 200 nested arrays.
        Deep = "deep",
        /// Reorders the fields and adds whitespace, which agents must accept.
        Shuffled = "shuffled",
        /// Every string and field name starts with a `\u` escape, which agents must accept.
        Escaped = "escaped",
        /// Rewords error messages. Agents must rely on the code (WIRE-4).
        OtherTexts = "other_texts",
        /// Only the first half is sent, with a matching `Content-Length`.
        Half = "half",
        /// The body is empty.
        Empty = "empty",
        /// The portal's time is a number of milliseconds.
        Milliseconds = "milliseconds",
    }
}
impl_keyword!(Json);

table! {
    /// A clock's offset and drift.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct Clock {
        /// The offset: milliseconds, or a duration such as "-5m". Positive is ahead. Default 0.
        offset_ms: i64 as Offset, or(0);
        /// The drift since the rule's start, in parts per million. Default 0.
        drift_ppm: i64 as Count<-999_999, 1_000_000_000>, or(0);
        /// The period after which the drift resets. Default: never.
        drifts_for: Option<Duration> as Positive, maybe;
    }
}

impl Clock {
    /// The offset including drift, `age_ms` after the rule became active.
    pub fn total_offset_ms(&self, age_ms: u64) -> i64 {
        let drifts_for = self.drifts_for.map(|span| span.as_millis());
        let age_ms = u128::from(age_ms);
        let age_ms = drifts_for.map_or(age_ms, |span| age_ms.checked_rem(span).unwrap_or(0));
        let drift_ms = i128::try_from(age_ms)
            .unwrap_or(i128::MAX)
            .saturating_mul(self.drift_ppm.into())
            / 1_000_000;
        let drift_ms = i64::try_from(drift_ms).unwrap_or(i64::MAX);
        self.offset_ms.saturating_add(drift_ms)
    }
}

string_enum! {
    /// An alteration of the document in a sync response.
    pub enum Document ("document fault") {
        /// The generation is one too low (SYNC-7).
        Stale = "stale",
        /// The generation is one too high; with `every = 2` it flaps.
        Ahead = "ahead",
        /// Another cluster's document, sealed for another agent.
        Foreign = "foreign",
        /// A secret is sent as plain text (SEAL-2).
        ClearSecret = "clear_secret",
        /// A secret is sealed to another key (SEAL-4).
        OtherKey = "other_key",
        /// The document lists an add-on that its release does not have.
        UnknownAddon = "unknown_addon",
    }
}
impl_keyword!(Document);

string_enum! {
    /// An alteration of the operation in a sync response.
    pub enum Operation ("operation fault") {
        /// Repeats the agent's last finished operation (OPS-7).
        Again = "again",
        /// Assigns the next operation while one is running (OPS-9).
        Second = "second",
        /// Omits the running operation.
        Withdrawn = "withdrawn",
        /// Queues an operation of an unknown kind for this node (OPS-5).
        Unknown = "unknown",
        /// Queues an access request with a weak recipient key (KEY-1).
        WeakKey = "weak_key",
    }
}
impl_keyword!(Operation);

string_enum! {
    /// An alteration of a release manifest.
    pub enum Manifest ("manifest fault") {
        /// Signed by a key that no agent knows.
        OtherKey = "other_key",
        /// Changed after it was signed.
        Tampered = "tampered",
        /// Validly signed, but for another release (UPD-6).
        OtherVersion = "other_version",
    }
}
impl_keyword!(Manifest);

string_enum! {
    /// An alteration of a site snapshot.
    pub enum Snapshot ("snapshot fault") {
        /// The ETag changes on every request although the content does not (CHK-5).
        FlappingTag = "flapping_tag",
        /// The ETag contains `,` and `/`. Agents must return it unchanged.
        OddTag = "odd_tag",
        /// The ETag is weak (`W/"…"`). Agents must return it unchanged.
        WeakTag = "weak_tag",
        /// The nginx section is missing (CHK-8).
        NoNginx = "no_nginx",
        /// The snapshot belongs to another site.
        OtherSite = "other_site",
    }
}
impl_keyword!(Snapshot);

string_enum! {
    /// A fault in a node task.
    pub enum Task ("task fault") {
        /// The task fails without any effect.
        Fails = "fails",
        /// The task runs twice.
        Repeats = "repeats",
    }
}
impl_keyword!(Task);

string_enum! {
    /// A fault of k3s around a restore or a rejoin.
    pub enum K3s ("k3s fault") {
        /// At every start with the new datastore, k3s exits soon after its API is ready.
        ExitsAfterReady = "exits_after_ready",
        /// The first start with the new datastore works, and all later ones fail.
        FailsAtNextStart = "fails_at_next_start",
        /// k3s works with the new datastore, but its Node and its workloads never become ready.
        WorkloadsNeverReady = "workloads_never_ready",
        /// The operation finds the datastore corrupt, and k3s failing. The server is repaired when the rule ends.
        CorruptDatastore = "corrupt_datastore",
        /// A rejoin finds the server with an etcd cluster of its own. The server is repaired when the rule ends.
        SeparateCluster = "separate_cluster",
        /// Before a restore, the operator stops k3s on the cluster's other servers. Those that have not rejoined are repaired when the rule ends.
        OthersStopped = "others_stopped",
    }
}
impl_keyword!(K3s);

impl K3s {
    /// Whether the fault is one of the previous datastore.
    pub fn precedes_operation(self) -> bool {
        matches!(
            self,
            Self::CorruptDatastore | Self::SeparateCluster | Self::OthersStopped
        )
    }
}

string_enum! {
    /// The phase of a task.
    pub enum TaskPhase ("task phase") {
        /// Before the task has any effect.
        Before = "before",
        /// Partway through the task.
        Inside = "inside",
        /// After the task, before the agent learns the result.
        After = "after",
    }
}
impl_keyword!(TaskPhase);

string_enum! {
    /// A fault in a download.
    pub enum Fetch ("download fault") {
        /// A binary or image does not match its manifest's SHA-256 (UPD-1, OP-5).
        OtherHash = "other_hash",
    }
}
impl_keyword!(Fetch);

string_enum! {
    /// The reason why writes fail.
    pub enum Disk ("disk fault") {
        /// The disk is full.
        Full = "full",
        /// The disk is mounted read-only, as after an error.
        ReadOnly = "read_only",
    }
}
impl_keyword!(Disk);
