//! The kinds of fault. The doc comments in the macros also generate `docs/faults.md` and the JSON
//! Schema.

use std::time::Duration;

use toml::de::DeValue;

use protocol::id::ReleaseVersion;
use protocol::problem::ProblemCode;
use protocol::string_enum;
use serde_json::{Value, json};

use crate::format::form::leaf::{
    self, Count, HeaderLine, Positive, Span, impl_keyword, read_duration,
};
use crate::format::form::{FromToml, Located, Node, Reader, choice, table};
use crate::setup::node::Cost;
use crate::setup::share::Share;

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
            /// The portal closes its port while the rule is active, so every new connection is
            /// refused. The only key of `when` that applies is `after`. The portal cannot count the
            /// refused connections.
            Refuse = "refuse";
            /// The portal revokes the agent, and then processes the agent's request. Enrollments
            /// and check-ins are not affected.
            Revoke = "revoke";
            /// The portal leaves each request unanswered until the rule ends, and then processes
            /// the request.
            Pause = "pause";
            /// The node cannot connect to the portal. The portal keeps serving the other nodes.
            Partition = "partition";
            /// The cluster's Kubernetes API does not respond (FAIL-2).
            ApiDown = "api_down";
            /// After the node boots a new image, its system Deployments do not become available, so
            /// the upgrade fails its health check (OP-6).
            Unhealthy = "unhealthy";
        }
        tables {
            /// The portal waits before it processes the request. The delay is a duration, or a
            /// random duration: `{ uniform = ["0s", "300ms"] }` gives the shortest and the longest
            /// delay. `{ normal = ["50ms", "300ms"] }` and `{ log_normal = ["50ms", "300ms"] }`
            /// give the median and the 99th percentile.
            Delay(Cost) = "delay";
            /// The portal resets the connection (TCP RST). The value says when.
            Reset(Cut) = "reset";
            /// The portal closes the connection (TCP FIN). The value says when.
            Close(Cut) = "close";
            /// The portal stops sending, and leaves the connection open. The value says when.
            Hang(Cut) = "hang";
            /// The portal sends the response in small pieces, and waits between the pieces.
            Slow(Slow) = "slow";
            /// The portal flips one bit of the response. A number selects a byte, counted from 0 at
            /// the status line, and flips its lowest bit. The agent may not notice that change.
            FlipBit(Bit) = "flip_bit";
            /// The portal sends a response that is invalid HTTP, or too large for an agent.
            Framing(Framing) = "framing";
            /// The response is valid but unusual HTTP, which agents must accept.
            Http(Http) = "http";
            /// The TLS handshake of each new connection fails. The only keys of `when` that apply
            /// are `after` and `probability`. The mock portal must have been started with `--tls`.
            Tls(Tls) = "tls";
            /// The portal responds with one of the protocol's errors, and does not process the
            /// request.
            Problem(Problem) = "problem";
            /// The portal responds with this HTTP status and an HTML page, as a proxy would, and
            /// does not process the request. The statuses 204 and 304 have no body.
            Page(u64 as Status) = "page";
            /// The portal responds with a redirect, and does not process the request. Agents must
            /// not follow the redirect (WIRE-3).
            Redirect(Redirect) = "redirect";
            /// The portal sends this text as the `Content-Type` header. An empty text removes the
            /// header.
            ContentType(String as HeaderLine) = "content_type";
            /// The portal changes the JSON in the response's body.
            Json(Json) = "json";
            /// The portal's clock is wrong while the portal handles the affected requests.
            Clock(Clock) = "clock";
            /// The portal shifts the `Date` header by this many milliseconds, or by a duration. The
            /// times in the body stay correct.
            DateOffsetMs(i64 as Offset) = "date_offset_ms";
            /// The portal changes the document in a sync response. An agent that has already
            /// applied the document notices the change only if the fault also changes the
            /// document's generation.
            Document(Document) = "document";
            /// The portal changes the operation in a sync response.
            Operation(Operation) = "operation";
            /// The portal changes the release manifest that an agent downloads.
            Manifest(Manifest) = "manifest";
            /// The Manager changes the snapshot, which is the site's configuration in a check-in
            /// response.
            Snapshot(Snapshot) = "snapshot";
            /// A task fails or runs twice. A task is one piece of work that the agent does on its
            /// node, for an operation, an enrollment, a document or an update.
            Task(Task) = "task";
            /// The node loses power around one of the agent's tasks, and reboots. The value says
            /// when.
            Crash(TaskPhase) = "crash";
            /// The node receives a corrupt file when it downloads an agent binary or an image.
            Fetch(Fetch) = "fetch";
            /// The agent cannot write its files.
            Disk(Disk) = "disk";
            /// The node takes longer to boot. The value is a duration or a random duration, as for
            /// `delay`.
            BootDelay(Cost) = "boot_delay";
            /// The node's clock is wrong while the rule is active.
            NodeClock(Clock) = "node_clock";
            /// k3s fails before or after a `cluster.restore` or `server.rejoin` operation (OP-13,
            /// OP-14). The rule counts these operations instead of requests.
            K3s(K3s) = "k3s";
            /// nginx fails on a simulated check-in host. The rule counts the host's runs of
            /// `nginx -t` instead of requests. A host runs that test only if its nginx
            /// configuration changes. Agent processes have no such fault, so a run with them skips
            /// the step and cannot pass.
            Nginx(Nginx) = "nginx";
        }
    }
}

choice! {
    /// The point at which a request or its response is cut off.
    #[derive(Copy, PartialEq)]
    pub enum Cut {
        words {
            /// After the portal has read the request, but before it processes the request.
            Before = "before";
            /// After the portal has processed the request, but before it sends the first byte. The
            /// response is lost.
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
        let anywhere =
            "The highest bit of a random byte is flipped, which an agent can always detect.";
        json!({ "oneOf": [Byte::schema(), { "const": ANYWHERE, "description": anywhere }] })
    }
}

table! {
    /// A response that is sent in small pieces.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct Slow {
        /// The number of bytes in each piece. Default 1.
        bytes: u64 as Count<1, 65_536>, or(1);
        /// The wait between two pieces.
        every: Duration as Positive, required;
        /// The part of the response that is sent slowly. Default `all`.
        part: ResponsePart as ResponsePart, or(ResponsePart::All);
    }
}

string_enum! {
    /// A part of a response.
    pub enum ResponsePart ("response part") {
        /// The whole response, from the first byte of the status line.
        All = "all",
        /// The status line and the headers.
        Head = "head",
        /// The body.
        Body = "body",
    }
}
impl_keyword!(ResponsePart);

string_enum! {
    /// A kind of invalid HTTP response.
    pub enum Framing ("framing") {
        /// The body is chunked, and the second chunk has an invalid size.
        MalformedChunk = "malformed_chunk",
        /// The response has two `Content-Length` headers with different values.
        TwoLengths = "two_lengths",
        /// The response has the status 304, which allows no body, but still has its body.
        NotModifiedWithBody = "not_modified_with_body",
        /// The body has 300 KiB, which is more than an agent reads (WIRE-2).
        OversizedBody = "oversized_body",
        /// The body never ends.
        EndlessBody = "endless_body",
        /// The body is 200 KB of gzip data that unpacks to 200 MB.
        GzipBomb = "gzip_bomb",
        /// The response is sent twice.
        Twice = "twice",
    }
}
impl_keyword!(Framing);

string_enum! {
    /// A valid but unusual form of HTTP response.
    pub enum Http ("HTTP variation") {
        /// The header names are in upper case and in another order, and there is an unknown header
        /// of 4 KiB.
        OtherHead = "other_head",
        /// The `Date` header is missing.
        NoDate = "no_date",
        /// The body is sent in two to five HTTP chunks. If the body has a multi-byte character, one
        /// chunk ends inside such a character.
        Chunked = "chunked",
        /// The body is split as for `chunked`, but is sent in separate writes to the socket instead
        /// of HTTP chunks.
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
        /// The URL in the `Location` header. Default: the requested URL.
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
        /// The certificate is for another host name.
        OtherName = "other_name",
        /// The certificate is signed by an unknown CA.
        UnknownAuthority = "unknown_authority",
        /// The connection is closed in the middle of the handshake.
        Closed = "closed",
        /// The portal responds in plain HTTP on its TLS port.
        Plain = "plain",
    }
}
impl_keyword!(Tls);

table! {
    /// A protocol error response.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Problem {
        /// The error code, or the HTTP status that stands for the code.
        code: ProblemCode as ProblemCode, required;
        /// The `Retry-After` header. A duration such as "30s" is rounded up to whole seconds. Any
        /// other text is sent unchanged. A list sends one header for each item, unchanged.
        /// `{ imf_date = "30s" }` sends a date: the next multiple of 30 s since the rule became
        /// active. `rfc850_date` and `asctime_date` do the same in the older date formats. Default:
        /// 30 s for the codes that require the header.
        retry_after: Option<RetryAfter> as RetryAfter, maybe;
        /// For `protocol_too_old`, the release to which the agent must update. Default: the latest
        /// release.
        release: Option<ReleaseVersion> as ReleaseVersion, maybe;
        /// For `clock_skew`, how far the error's `portal_time` is ahead: milliseconds, or a
        /// duration such as "-5m". Default 0.
        portal_time_offset_ms: i64 as Offset, or(0);
        /// Whether the portal sends only the status and the headers, without a body. Default false.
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
                let (table, key) = crate::format::form::read_choice_key(node, &[], &keys, reader)?;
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
            let field =
                crate::format::form::FieldSchema::required(form.word(), Span::schema(), help);
            crate::format::form::table_schema(help, vec![field])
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
        /// The object has unknown fields, which agents must ignore (WIRE-5).
        UnknownMembers = "unknown_members",
        /// An unknown field contains a 40-digit integer.
        LargeNumber = "large_number",
        /// An unknown field contains a string with a NUL character.
        Nul = "nul",
        /// An unknown field contains 200 nested arrays.
        Deep = "deep",
        /// The fields are in another order and have more whitespace, which agents must accept.
        Shuffled = "shuffled",
        /// Every string and field name starts with a `\u` escape, which agents must accept.
        Escaped = "escaped",
        /// Error messages have another wording. Agents must rely on the error code (WIRE-4).
        OtherTexts = "other_texts",
        /// Only the first half of the body is sent, with a `Content-Length` that matches that half.
        Half = "half",
        /// The body is empty.
        Empty = "empty",
        /// `portal_time` is a number of milliseconds instead of a text. Only responses to
        /// enrollments and syncs are affected.
        Milliseconds = "milliseconds",
    }
}
impl_keyword!(Json);

table! {
    /// A clock's offset and drift.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct Clock {
        /// How far the clock is ahead: milliseconds, or a duration. "-5m" is five minutes behind.
        /// Default 0.
        offset_ms: i64 as Offset, or(0);
        /// How fast the clock gains time from the rule's start, in parts per million: 1000 gains 1
        /// ms each second. A negative value loses time. Default 0.
        drift_ppm: i64 as Count<-999_999, 1_000_000_000>, or(0);
        /// The gained or lost time returns to zero each time this period has passed. Default:
        /// never.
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
        /// The document's generation is one too low (SYNC-7).
        Stale = "stale",
        /// The document's generation is one too high. With `when.every = 2`, the wrong and the
        /// correct generation alternate.
        Ahead = "ahead",
        /// The agent gets another cluster's document, whose secrets are sealed for another agent.
        Foreign = "foreign",
        /// A secret is sent as plain text (SEAL-2).
        ClearSecret = "clear_secret",
        /// A secret is sealed to a key that the agent does not have (SEAL-4).
        OtherKey = "other_key",
        /// The document lists an add-on that its release does not have.
        UnknownAddon = "unknown_addon",
    }
}
impl_keyword!(Document);

string_enum! {
    /// An alteration of the operation in a sync response.
    pub enum Operation ("operation fault") {
        /// The portal assigns the agent's last finished operation again (OPS-7).
        Again = "again",
        /// The portal assigns the next queued operation while the agent still runs an operation
        /// (OPS-9).
        Second = "second",
        /// The response omits the operation that the agent is running.
        Withdrawn = "withdrawn",
        /// The portal queues an operation of an unknown kind for the node (OPS-5).
        Unknown = "unknown",
        /// The portal queues an `access.issue` operation whose recipient has a weak public key
        /// (KEY-1).
        WeakKey = "weak_key",
    }
}
impl_keyword!(Operation);

string_enum! {
    /// An alteration of a release manifest.
    pub enum Manifest ("manifest fault") {
        /// The manifest is signed by a key that no agent trusts.
        OtherKey = "other_key",
        /// The manifest was changed after it was signed.
        Tampered = "tampered",
        /// The manifest has a valid signature, but belongs to another release (UPD-6).
        OtherVersion = "other_version",
    }
}
impl_keyword!(Manifest);

string_enum! {
    /// An alteration of a site snapshot.
    pub enum Snapshot ("snapshot fault") {
        /// The ETag changes on every request although the content does not (CHK-5).
        FlappingTag = "flapping_tag",
        /// The ETag contains `,` and `/`. Agents must send the ETag back unchanged.
        OddTag = "odd_tag",
        /// The ETag is weak (`W/"…"`). Agents must send the ETag back unchanged.
        WeakTag = "weak_tag",
        /// The snapshot has no nginx section (CHK-8).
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
        /// Each time k3s starts with the new datastore, k3s exits soon after its API is ready.
        ExitsAfterReady = "exits_after_ready",
        /// The first start of k3s with the new datastore works, and all later starts fail.
        FailsAtNextStart = "fails_at_next_start",
        /// k3s works with the new datastore, but its Node and its workloads never become ready.
        WorkloadsNeverReady = "workloads_never_ready",
        /// The datastore is already corrupt, and k3s is failing, when the operation starts. The
        /// server is repaired when the rule ends.
        CorruptDatastore = "corrupt_datastore",
        /// The server has formed a separate etcd cluster before the rejoin starts. The server is
        /// repaired when the rule ends.
        SeparateCluster = "separate_cluster",
        /// Before a restore, the operator stops k3s on the cluster's other servers. The servers
        /// that have not rejoined are repaired when the rule ends.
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
    /// A fault of nginx on a check-in host.
    pub enum Nginx ("nginx fault") {
        /// `nginx -t` rejects the new configuration. The agent discards it, keeps the previous one,
        /// and reports nginx as failed.
        TestFails = "test_fails",
    }
}
impl_keyword!(Nginx);

string_enum! {
    /// The phase of a task.
    pub enum TaskPhase ("task phase") {
        /// Before the task has any effect.
        Before = "before",
        /// Partway through the task.
        Inside = "inside",
        /// After the task has finished, but before the agent learns the result.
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
