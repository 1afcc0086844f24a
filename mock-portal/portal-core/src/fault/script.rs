//! Combines a request's wire-level faults into a delivery script for its response.
//!
//! Given the serialized response, a script yields the bytes to send, the pauses between them and
//! the way the connection ends. A real server executes these steps on its socket; the simulator
//! parses them as an agent would.

use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use flate2::{Compress, Compression, Crc, FlushCompress};
use scenario::fault::{Bit, ClearedFlag, Cut, Fault, Framing, Http, ResponsePart, Slow};
use scenario::fault_family;

use super::RequestFaults;

const CHUNKED: &str = "transfer-encoding: chunked\r\n";
/// The maximum size of one write, including the pieces of a slow response.
const PIECE_BYTES_MAX: u64 = 65_536;
/// A body size that exceeds the limit of agents (WIRE-2).
const OVERSIZED_BYTES: usize = 300 * 1024;
/// The size of each chunk of an endless body.
const CHUNK_BYTES: usize = 16 * 1024;
/// The name and the value length of an injected unknown header.
const UNKNOWN_HEADER: &str = "X-UNKNOWN";
const UNKNOWN_HEADER_BYTES: usize = 4 * 1024;
/// The bytes that continue a multi-byte character in UTF-8.
const UTF8_CONTINUATION: Range<u8> = 0x80..0xc0;

/// Describes how one response is delivered. The server stores it in the response's extensions.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Script {
    framing: Option<Framing>,
    http: Vec<Http>,
    flipped: Vec<Bit>,
    slow: Option<Slow>,
    ends: Vec<(Cut, End)>,
    removal_flags: Vec<ClearedFlag>,
}

/// The way a connection ends prematurely.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// RST. As with any reset, data that the peer has not received yet is lost.
    Reset,
    /// FIN, without a TLS `close_notify`.
    Close,
    /// The connection stays open, but nothing more is sent.
    Hang,
}

/// One step in the delivery of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Send these bytes in one write.
    Send(Vec<u8>),
    /// Pause for this duration.
    Wait(Duration),
    /// End the connection. This is always the last step.
    End(End),
}

impl RequestFaults {
    /// The delivery script, which applies until its rules are removed. `None` if no fault affects
    /// delivery.
    pub fn script(&self) -> Option<Script> {
        let mut script = Script::from_faults(self.applied_faults())?;
        script.removal_flags = self.removal_flags().cloned().collect();
        Some(script)
    }
}

impl Script {
    /// Whether one of the rules was removed, in which case the response must no longer be stalled.
    pub fn is_cancelled(&self) -> bool {
        self.removal_flags.iter().any(ClearedFlag::is_set)
    }

    /// Builds the script for a request's faults, or returns `None` if none of them affects
    /// delivery. The earliest cut wins, and a cut past the last byte is ignored. Of several slow or
    /// framing faults, the first one wins.
    ///
    /// [`Cut::Before`] and [`Cut::After`] differ only in whether the portal processes the request,
    /// which is decided before there is a response. Neither sends any byte, so the script treats
    /// them alike.
    pub fn from_faults<'a>(faults: impl IntoIterator<Item = &'a Fault>) -> Option<Self> {
        let mut script = Self::default();
        for fault in faults {
            match fault {
                Fault::Reset(cut) => script.ends.push((*cut, End::Reset)),
                Fault::Close(cut) => script.ends.push((*cut, End::Close)),
                Fault::Hang(cut) => script.ends.push((*cut, End::Hang)),
                Fault::Slow(slow) => _ = script.slow.get_or_insert(*slow),
                Fault::FlipBit(bit) => script.flipped.push(*bit),
                Fault::Framing(framing) => _ = script.framing.get_or_insert(*framing),
                Fault::Http(http) => script.http.push(*http),
                fault_family!(
                    connection | processing | replacement | content | encoding | node
                ) => {}
            }
        }
        (script != Self::default()).then_some(script)
    }

    /// The steps that deliver the complete serialized `response`. If they finish without an
    /// [`End`], the connection remains usable.
    pub fn steps(&self, response: Vec<u8>) -> Steps {
        let response = self.http.iter().fold(response, rewrite_http);
        let (response, must_close) = match self.framing {
            Some(framing) => WireResponse::with_framing_fault(framing, &response),
            None => (WireResponse::new(response), false),
        };
        let length = response.length();
        let ends = self
            .ends
            .iter()
            .map(|(cut, end)| (cut.bytes_sent(length), *end));
        let ends = ends.filter(|(until, _)| *until < length);
        let forced_close = must_close.then_some((length, End::Close));
        Steps {
            end: ends.chain(forced_close).min_by_key(|(until, _)| *until),
            flipped: self
                .flipped
                .iter()
                .map(|bit| (bit.byte(length), bit.mask()))
                .collect(),
            writes: if self.http.contains(&Http::Writes) {
                split_offsets(&response.start[response.head..])
                    .map(|end| (response.head + end) as u64)
                    .collect()
            } else {
                Vec::new()
            },
            slow: self.slow,
            response,
            position: 0,
            is_wait_due: false,
        }
    }
}

/// An iterator over the delivery steps of one response.
#[derive(Debug)]
pub struct Steps {
    response: WireResponse,
    /// Byte offsets, with the mask of the bits to flip.
    flipped: Vec<(u64, u8)>,
    /// The end offset of each write except the last.
    writes: Vec<u64>,
    slow: Option<Slow>,
    end: Option<(u64, End)>,
    /// The number of bytes sent so far.
    position: u64,
    is_wait_due: bool,
}

impl Iterator for Steps {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        let piece_end = self.piece_end();
        let until = self.end.map_or(u64::MAX, |(until, _)| until);
        let write = self.writes.iter().find(|end| **end > self.position);
        let write_end = write.map_or(self.position + PIECE_BYTES_MAX, |end| *end);
        let piece = self.bytes(self.position..piece_end.min(until).min(write_end));
        if piece.is_empty() {
            let (_, end) = self.end.take()?;
            self.response = WireResponse::new(Vec::new());
            return Some(Step::End(end));
        }
        if let Some(slow) = self.slow
            && std::mem::take(&mut self.is_wait_due)
        {
            return Some(Step::Wait(slow.every));
        }
        self.position += piece.len() as u64;
        self.is_wait_due = self.position == piece_end;
        Some(Step::Send(piece))
    }
}

impl Steps {
    /// Whether the response never ends.
    pub fn is_endless(&self) -> bool {
        !self.response.repeated.is_empty()
    }

    /// The end offset of the current piece. A part that is not slowed down is a single piece.
    fn piece_end(&self) -> u64 {
        let Some(slow) = self.slow else {
            return u64::MAX;
        };
        let head = self.response.head as u64;
        let part = match slow.part {
            ResponsePart::All => 0..u64::MAX,
            ResponsePart::Head => 0..head,
            ResponsePart::Body => head..u64::MAX,
        };
        match self.position {
            at if at < part.start => part.start,
            at if at < part.end => (at + slow.bytes).min(part.end),
            _ => u64::MAX,
        }
    }

    fn bytes(&self, range: Range<u64>) -> Vec<u8> {
        let mask = |index| {
            self.flipped
                .iter()
                .find_map(|(byte, mask)| (*byte == index).then_some(*mask))
        };
        let sent = |index| Some(self.response.byte(index)? ^ mask(index).unwrap_or(0));
        range.map_while(sent).collect()
    }
}

/// The bytes of a possibly endless response.
#[derive(Debug)]
struct WireResponse {
    start: Vec<u8>,
    /// The length of the HTTP head within `start`.
    head: usize,
    /// Bytes that repeat forever after `start`. Empty for a finite response.
    repeated: Vec<u8>,
}

impl WireResponse {
    fn new(start: Vec<u8>) -> Self {
        Self {
            head: head_length(&start),
            start,
            repeated: Vec::new(),
        }
    }

    fn length(&self) -> u64 {
        if self.repeated.is_empty() {
            self.start.len() as u64
        } else {
            u64::MAX
        }
    }

    fn byte(&self, index: u64) -> Option<u8> {
        let index = usize::try_from(index).ok()?;
        match index.checked_sub(self.start.len()) {
            None => self.start.get(index).copied(),
            Some(offset) => self
                .repeated
                .get(offset.checked_rem(self.repeated.len())?)
                .copied(),
        }
    }

    /// Applies a framing fault. The flag is true if the end of the response is now ambiguous, so
    /// that the connection must close. If the response only has extra bytes, the connection stays
    /// open, and a client that reuses it mistakes them for the next response.
    ///
    /// Bodies are padded with spaces, so a client that reads too much still sees valid JSON.
    fn with_framing_fault(framing: Framing, response: &[u8]) -> (Self, bool) {
        let (head, body) = response.split_at(head_length(response));
        let length = body.len();
        let build = |body_headers: &str, body: &[&[u8]]| {
            Self::new([head_with(head, body_headers), body.concat()].concat())
        };
        // The space keeps the chunk non-empty; an empty chunk would end the body.
        let chunk = || [body, b" "].concat();
        let size = format!("{:x}\r\n", length + 1);

        match framing {
            Framing::MalformedChunk => {
                let invalid_size = b"\r\nnumber\r\n \r\n0\r\n\r\n";
                (
                    build(CHUNKED, &[size.as_bytes(), &chunk(), invalid_size]),
                    true,
                )
            }
            Framing::TwoLengths => {
                let wrong_length = length + 1;
                let lengths =
                    format!("content-length: {length}\r\ncontent-length: {wrong_length}\r\n");
                (build(&lengths, &[body]), true)
            }
            Framing::NotModifiedWithBody => {
                let status_line = response.iter().position(|byte| *byte == b'\n').unwrap_or(0);
                let rest = &response[status_line..];
                let start = [b"HTTP/1.1 304 Not Modified\r".as_slice(), rest].concat();
                (Self::new(start), false)
            }
            Framing::OversizedBody => {
                let padding = OVERSIZED_BYTES.saturating_sub(length);
                let body_headers = format!("content-length: {}\r\n", length + padding);
                (
                    build(&body_headers, &[body, " ".repeat(padding).as_bytes()]),
                    false,
                )
            }
            Framing::EndlessBody => {
                let spaces = " ".repeat(CHUNK_BYTES);
                let response = Self {
                    repeated: format!("{CHUNK_BYTES:x}\r\n{spaces}\r\n").into_bytes(),
                    ..build(CHUNKED, &[size.as_bytes(), &chunk(), b"\r\n"])
                };
                (response, false)
            }
            Framing::GzipBomb => {
                let length = GZIP_BOMB.len();
                let body_headers =
                    format!("content-encoding: gzip\r\ncontent-length: {length}\r\n");
                (build(&body_headers, &[&GZIP_BOMB]), false)
            }
            Framing::Twice => {
                let twice = Self {
                    start: response.repeat(2),
                    ..Self::new(response.to_vec())
                };
                (twice, false)
            }
        }
    }
}

/// Rewrites a response as different but equivalent HTTP.
fn rewrite_http(response: Vec<u8>, http: &Http) -> Vec<u8> {
    let (head, body) = response.split_at(head_length(&response));
    let head = String::from_utf8_lossy(head);
    let mut lines = head.split_inclusive('\n').filter(|line| *line != "\r\n");
    let status_line = lines.next().unwrap_or_default();
    let head = match http {
        Http::OtherHead => {
            let unknown = format!("{UNKNOWN_HEADER}: {}\r\n", "x".repeat(UNKNOWN_HEADER_BYTES));
            let uppercase_name = |line: &str| match line.split_once(':') {
                Some((name, value)) => format!("{}:{value}", name.to_ascii_uppercase()),
                None => line.to_owned(),
            };
            let others: String = lines.rev().map(uppercase_name).collect();
            format!("{status_line}{unknown}{others}\r\n")
        }
        Http::NoDate => {
            let should_keep = |line: &&str| !line.to_ascii_lowercase().starts_with("date:");
            let others: String = lines.filter(should_keep).collect();
            format!("{status_line}{others}\r\n")
        }
        // A response without a body must not declare chunked encoding.
        Http::Chunked if !body.is_empty() => {
            let mut chunked = head_with(head.as_bytes(), CHUNKED);
            let mut from = 0;
            for end in split_offsets(body).chain([body.len()]) {
                chunked.extend(format!("{:x}\r\n", end - from).into_bytes());
                chunked.extend([&body[from..end], b"\r\n"].concat());
                from = end;
            }
            chunked.extend(b"0\r\n\r\n");
            return chunked;
        }
        Http::Chunked | Http::Writes => return response,
    };
    [head.as_bytes(), body].concat()
}

/// The offsets at which to split a body into two to five pieces of similar size. The number of
/// pieces depends on the body's length. If the body has a multi-byte character, one split falls
/// inside it.
fn split_offsets(body: &[u8]) -> impl Iterator<Item = usize> {
    let count = 2 + body.len() % 4;
    let inside = body
        .iter()
        .position(|byte| UTF8_CONTINUATION.contains(byte));
    let evenly = (1..count).map(|piece| body.len() * piece / count);
    let mut ends: Vec<usize> = inside
        .into_iter()
        .chain(evenly.skip(inside.iter().len()))
        .collect();
    ends.sort_unstable();
    ends.dedup();
    ends.into_iter().filter(|end| *end > 0)
}

/// The length of a response's head, including the empty line.
fn head_length(response: &[u8]) -> usize {
    const END: &[u8] = b"\r\n\r\n";
    let end = response.windows(END.len()).position(|bytes| bytes == END);
    end.map_or(response.len(), |at| at + END.len())
}

/// Replaces the `content-length` header of `head` with `body_headers`.
fn head_with(head: &[u8], body_headers: &str) -> Vec<u8> {
    let should_keep = |line: &&[u8]| {
        let line = line.to_ascii_lowercase();
        !line.starts_with(b"content-length:") && line != b"\r\n"
    };
    let lines = head
        .split_inclusive(|byte| *byte == b'\n')
        .filter(should_keep);
    let body_headers: [&[u8]; 2] = [body_headers.as_bytes(), b"\r\n"];
    lines.chain(body_headers).collect::<Vec<_>>().concat()
}

/// 200 MB of spaces as gzip (RFC 1952). Only 1 MB is compressed: its blocks have no references to
/// earlier data, so they can be repeated any number of times.
static GZIP_BOMB: LazyLock<Vec<u8>> = LazyLock::new(|| {
    const MEGABYTE: usize = 1_000_000;
    const MEGABYTES: usize = 200;
    let spaces = vec![b' '; MEGABYTE];
    let mut compressed = Vec::with_capacity(MEGABYTE / 100);
    Compress::new(Compression::best(), false)
        .compress_vec(&spaces, &mut compressed, FlushCompress::Full)
        .expect("compression fails only with a dictionary, and none is used");
    let mut block_crc = Crc::new();
    let mut total_crc = Crc::new();
    block_crc.update(&spaces);
    (0..MEGABYTES).for_each(|_| total_crc.combine(&block_crc));

    // Deflate; no name, no time, no system.
    let mut gzip = vec![0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
    gzip.extend(compressed.repeat(MEGABYTES));
    gzip.extend([1, 0, 0, 0xff, 0xff]); // the last block, empty
    gzip.extend(total_crc.sum().to_le_bytes());
    gzip.extend(total_crc.amount().to_le_bytes());
    gzip
});

#[cfg(test)]
mod tests {
    use scenario::Share;

    use super::*;

    const HEAD: &str = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 9\r\ndate: now\r\n\r\n";
    const BODY: &str = "{\"a\": 12}";

    fn steps(faults: &[Fault]) -> Steps {
        let script = Script::from_faults(faults).expect("the faults affect delivery");
        script.steps(format!("{HEAD}{BODY}").into_bytes())
    }

    /// The text that is sent, and how the connection ends.
    fn play(faults: &[Fault]) -> (String, Option<End>) {
        let mut sent = Vec::new();
        let mut end = None;
        for step in steps(faults) {
            match step {
                Step::Send(piece) => sent.extend(piece),
                Step::Wait(_) => {}
                Step::End(kind) => end = Some(kind),
            }
        }
        (String::from_utf8(sent).unwrap(), end)
    }

    #[test]
    fn non_wire_faults_produce_no_script() {
        assert_eq!(Script::from_faults(&[]), None);
        assert_eq!(
            Script::from_faults(&[Fault::Revoke, Fault::Page(502)]),
            None
        );
    }

    #[test]
    fn earliest_cut_ends_response_at_its_offset() {
        let half = Share::new(0.5).unwrap();
        let total = HEAD.len() + BODY.len();
        let cases: [(&[Fault], usize, End); 6] = [
            (&[Fault::Reset(Cut::Before)], 0, End::Reset),
            (&[Fault::Close(Cut::After)], 0, End::Close),
            (&[Fault::Hang(Cut::Byte(17))], 17, End::Hang),
            (&[Fault::Reset(Cut::Part(half))], total / 2, End::Reset),
            (
                &[Fault::Reset(Cut::Byte(9)), Fault::Close(Cut::Byte(3))],
                3,
                End::Close,
            ),
            (
                &[
                    Fault::Framing(Framing::EndlessBody),
                    Fault::Close(Cut::Byte(1_000_000)),
                ],
                1_000_000,
                End::Close,
            ),
        ];
        for (faults, bytes, end) in cases {
            let (sent, actual_end) = play(faults);
            assert_eq!((sent.len(), actual_end), (bytes, Some(end)), "{faults:?}");
        }
        let (sent, actual_end) = play(&[Fault::Hang(Cut::Byte(1_000_000))]);
        assert_eq!(
            (sent.len(), actual_end),
            (total, None),
            "a cut past the last byte is ignored"
        );
    }

    #[test]
    fn bit_flip_keeps_connection_open() {
        let (sent, end) = play(&[Fault::FlipBit(Bit::OfByte(HEAD.len() as u64))]);
        assert_eq!((sent, end), (format!("{HEAD}z{}", &BODY[1..]), None));
        let half = Share::new(0.5).unwrap();
        let script = Script::from_faults(&[Fault::FlipBit(Bit::Behind(half))]).unwrap();
        let steps: Vec<Step> = script.steps(b"abcd".to_vec()).collect();
        assert_eq!(steps, [Step::Send(b"ab\xe3d".to_vec())]);
    }

    #[test]
    fn slow_response_pauses_between_pieces() {
        let every = Duration::from_millis(5);
        let head = HEAD.len();
        let body = BODY.len();
        // The slowed part, the bytes per piece and the expected write sizes.
        let cases = [
            (ResponsePart::All, 60, vec![60, head + body - 60]),
            (ResponsePart::Head, 60, vec![60, head - 60, body]),
            (ResponsePart::Body, 4, vec![head, 4, 4, 1]),
        ];
        for (part, bytes, expected) in cases {
            let slow = Fault::Slow(Slow { bytes, every, part });
            let mut steps = steps(&[slow]);
            for (index, length) in expected.iter().enumerate() {
                if index > 0 {
                    assert_eq!(steps.next(), Some(Step::Wait(every)), "{part:?}");
                }
                assert!(
                    matches!(steps.next(), Some(Step::Send(piece)) if piece.len() == *length),
                    "{part:?}: piece {index} has {length} bytes"
                );
            }
            assert_eq!(steps.next(), None, "{part:?}");
        }
    }

    #[test]
    fn framing_faults_change_only_framing() {
        let start = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ndate: now\r\n";
        for framing in Framing::ALL {
            let (expected, end) = match framing {
                Framing::MalformedChunk => (
                    format!(
                        "{start}transfer-encoding: chunked\r\n\r\na\r\n{BODY} \r\nnumber\r\n \r\n0\r\n\r\n"
                    ),
                    Some(End::Close),
                ),
                Framing::TwoLengths => (
                    format!("{start}content-length: 9\r\ncontent-length: 10\r\n\r\n{BODY}"),
                    Some(End::Close),
                ),
                Framing::NotModifiedWithBody => {
                    let head = HEAD.replace("200 OK", "304 Not Modified");
                    (format!("{head}{BODY}"), None)
                }
                Framing::OversizedBody => {
                    let body = format!("{BODY}{}", " ".repeat(307_200 - BODY.len()));
                    (format!("{start}content-length: 307200\r\n\r\n{body}"), None)
                }
                Framing::Twice => (format!("{HEAD}{BODY}{HEAD}{BODY}"), None),
                // The binary and endless bodies have their own tests below.
                Framing::GzipBomb | Framing::EndlessBody => continue,
            };
            let actual = play(&[Fault::Framing(*framing)]);
            assert_eq!(actual, (expected, end), "{framing:?}");
        }
    }

    #[test]
    fn http_variants_preserve_content() {
        let body = "{\"a\": \"\u{fc}\"}"; // 11 bytes: five pieces
        let head = "HTTP/1.1 200 OK\r\ncontent-length: 11\r\ndate: now\r\n\r\n";
        for http in Http::ALL {
            let expected = match http {
                Http::OtherHead => format!(
                    "HTTP/1.1 200 OK\r\nX-UNKNOWN: {}\r\nDATE: now\r\nCONTENT-LENGTH: 11\r\n\r\n{body}",
                    "x".repeat(4_096)
                ),
                Http::NoDate => head.replace("date: now\r\n", "") + body,
                Http::Chunked | Http::Writes => continue,
            };
            let sent = rewrite_http([head, body].concat().into_bytes(), http);
            assert_eq!(String::from_utf8(sent).unwrap(), expected, "{http:?}");
        }
        let chunked = rewrite_http([head, body].concat().into_bytes(), &Http::Chunked);
        let expected = [
            &b"HTTP/1.1 200 OK\r\ndate: now\r\ntransfer-encoding: chunked\r\n\r\n"[..],
            b"4\r\n{\"a\"\r\n2\r\n: \r\n2\r\n\"\xc3\r\n3\r\n\xbc\"}\r\n0\r\n\r\n",
        ];
        assert_eq!(chunked, expected.concat());

        let script = Script::from_faults(&[Fault::Http(Http::Writes)]).unwrap();
        let steps = script.steps([head, body].concat().into_bytes());
        let lengths = steps.map(|step| match step {
            Step::Send(piece) => piece.len(),
            other => panic!("{other:?}"),
        });
        assert_eq!(lengths.collect::<Vec<_>>(), [head.len() + 4, 2, 2, 3]);
    }

    #[test]
    fn empty_body_is_not_chunked() {
        let response = b"HTTP/1.1 304 Not Modified\r\n\r\n".to_vec();
        assert_eq!(rewrite_http(response.clone(), &Http::Chunked), response);
    }

    #[test]
    fn endless_body_repeats_chunks() {
        let start = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ndate: now\r\n";
        let chunk = format!("4000\r\n{:16384}\r\n", "");
        let expected = format!(
            "{start}transfer-encoding: chunked\r\n\r\na\r\n{BODY} \r\n{}",
            chunk.repeat(70)
        );
        let mut sent = Vec::new();
        for step in steps(&[Fault::Framing(Framing::EndlessBody)]).take(17) {
            let Step::Send(piece) = step else {
                panic!("{step:?}")
            };
            sent.extend(piece);
        }
        assert!(sent.len() > 1 << 20);
        assert_eq!(sent, expected.as_bytes()[..sent.len()]);
    }

    #[test]
    fn gzip_bomb_expands_from_200_kb_to_200_mb() {
        assert!(
            (190_000..210_000).contains(&GZIP_BOMB.len()),
            "{} bytes",
            GZIP_BOMB.len()
        );
        let mut decoder = flate2::read::GzDecoder::new(GZIP_BOMB.as_slice());
        let bytes = std::io::copy(&mut decoder, &mut std::io::sink()).unwrap();
        assert_eq!(bytes, 200_000_000);
    }
}
