//! What becomes of the bytes of one answer: the faults of the wire that have struck its request, put together.
//!
//! From the answer as it was written follow all bytes that are sent, the pauses between them, and the end. Whoever has a wire
//! does what is written here, and whoever has none reads it as an agent would.

use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use flate2::{Compress, Compression, Crc, FlushCompress};
use scenario::Fault;
use scenario::fault::kind::{Bit, Cut, Framing, Http, ResponsePart, Slow};
use scenario::fault::rules::ClearedFlag;

use super::Strikes;

const CHUNKED: &str = "transfer-encoding: chunked\r\n";
/// The most bytes that are sent at a time; no piece of a slow answer is larger.
const PIECE_BYTES_MAX: u64 = 65_536;
/// A body that is more than an agent reads (WIRE-2).
const OVERSIZED_BYTES: usize = 300 * 1024;
/// The data of one chunk of a body that never ends.
const CHUNK_BYTES: usize = 16 * 1024;
/// A header that nobody knows, with a value of 4 KiB.
const UNKNOWN_HEADER: (&str, usize) = ("X-UNKNOWN", 4 * 1024);

/// What becomes of the bytes of one answer. To be put into the answer's extensions.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Script {
    framing: Option<Framing>,
    http: Vec<Http>,
    flipped: Vec<Bit>,
    slow: Option<Slow>,
    ends: Vec<(Cut, End)>,
    taken_back: Vec<ClearedFlag>,
}

/// How a connection ends before its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// RST. What the peer's machine has not taken by then is lost with it, as it is with any RST.
    Reset,
    /// FIN, and no farewell of TLS before it.
    Close,
    /// Silence.
    Hang,
}

/// What is done next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// These bytes are sent at once.
    Send(Vec<u8>),
    /// Nothing is done for so long.
    Wait(Duration),
    /// The connection ends so; nothing follows.
    End(End),
}

impl Strikes {
    /// What becomes of the answer on the wire, until the rules are taken back; none if nothing does.
    pub fn script(&self) -> Option<Script> {
        let mut script = Script::of(self.faults())?;
        script.taken_back = self.taken_back().cloned().collect();
        Some(script)
    }
}

impl Script {
    /// Whether one of the rules was taken back: then nothing is held any more.
    pub fn is_over(&self) -> bool {
        self.taken_back.iter().any(ClearedFlag::is_set)
    }

    /// What the faults that have struck one request do to its answer on the wire; none if they do nothing there. Of several
    /// ends the one that comes first counts, and one behind the last byte is none; of several paces and framings that of the
    /// first fault counts.
    ///
    /// Whether the portal is asked at all, which is how [`Cut::Before`] and [`Cut::After`] differ, is decided before there
    /// is an answer. Either way not a byte of it is sent, so any answer will do.
    pub fn of<'a>(faults: impl IntoIterator<Item = &'a Fault>) -> Option<Self> {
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
                Fault::Refuse
                | Fault::Revoke
                | Fault::Delay(_)
                | Fault::Tls(_)
                | Fault::Problem(_)
                | Fault::Page(_)
                | Fault::Redirect(_)
                | Fault::ContentType(_)
                | Fault::Json(_)
                | Fault::Clock(_)
                | Fault::DateOffsetMs(_)
                | Fault::Document(_)
                | Fault::Operation(_)
                | Fault::Manifest(_)
                | Fault::Snapshot(_)
                | Fault::Pause => {}
                // These happen to nodes, and no portal has them.
                Fault::Partition
                | Fault::ApiDown
                | Fault::Unhealthy
                | Fault::Task(_)
                | Fault::Crash(_)
                | Fault::Fetch(_)
                | Fault::Disk(_)
                | Fault::BootDelay(_)
                | Fault::NodeClock(_) => {}
            }
        }
        (script != Self::default()).then_some(script)
    }

    /// What is done in place of sending `answer`, which is whole. Where the steps end without an [`End`], the connection
    /// goes on as any other.
    pub fn steps(&self, answer: Vec<u8>) -> Steps {
        let answer = self.http.iter().fold(answer, written);
        let (answer, breaks) = match self.framing {
            Some(framing) => Answer::framed(framing, &answer),
            None => (Answer::new(answer), false),
        };
        let length = answer.length();
        let ends = self
            .ends
            .iter()
            .map(|(cut, end)| (cut.bytes_sent(length), *end));
        let ends = ends.filter(|(until, _)| *until < length);
        let broken = breaks.then_some((length, End::Close));
        Steps {
            end: ends.chain(broken).min_by_key(|(until, _)| *until),
            flipped: (self.flipped.iter())
                .map(|bit| (bit.byte(length), bit.mask()))
                .collect(),
            writes: match self.http.contains(&Http::Writes) {
                true => pieces(&answer.start[answer.head..])
                    .map(|end| (answer.head + end) as u64)
                    .collect(),
                false => Vec::new(),
            },
            slow: self.slow,
            answer,
            at: 0,
            is_wait_due: false,
        }
    }
}

/// The steps of one answer, in their order.
#[derive(Debug)]
pub struct Steps {
    answer: Answer,
    /// Which bits of which bytes.
    flipped: Vec<(u64, u8)>,
    /// Where a write ends, but for the last one.
    writes: Vec<u64>,
    slow: Option<Slow>,
    end: Option<(u64, End)>,
    /// So many bytes are sent.
    at: u64,
    is_wait_due: bool,
}

impl Iterator for Steps {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        let piece_end = self.piece_end();
        let until = self.end.map_or(u64::MAX, |(until, _)| until);
        let write = self.writes.iter().find(|end| **end > self.at);
        let write_end = write.map_or(self.at + PIECE_BYTES_MAX, |end| *end);
        let piece = self.bytes(self.at..piece_end.min(until).min(write_end));
        if piece.is_empty() {
            let (_, end) = self.end.take()?;
            self.answer = Answer::new(Vec::new());
            return Some(Step::End(end));
        }
        if let Some(slow) = self.slow
            && std::mem::take(&mut self.is_wait_due)
        {
            return Some(Step::Wait(slow.every));
        }
        self.at += piece.len() as u64;
        self.is_wait_due = self.at == piece_end;
        Some(Step::Send(piece))
    }
}

impl Steps {
    /// Whether the answer never ends.
    pub fn is_endless(&self) -> bool {
        !self.answer.again.is_empty()
    }

    /// Where the piece ends that begins here. What does not come slowly is one piece.
    fn piece_end(&self) -> u64 {
        let Some(slow) = self.slow else {
            return u64::MAX;
        };
        let head = self.answer.head as u64;
        let part = match slow.part {
            ResponsePart::All => 0..u64::MAX,
            ResponsePart::Head => 0..head,
            ResponsePart::Body => head..u64::MAX,
        };
        match self.at {
            at if at < part.start => part.start,
            at if at < part.end => (at + slow.bytes).min(part.end),
            _ => u64::MAX,
        }
    }

    fn bytes(&self, range: Range<u64>) -> Vec<u8> {
        let mask = |at| {
            let mut flipped = self.flipped.iter();
            flipped.find_map(|(byte, mask)| (*byte == at).then_some(*mask))
        };
        let sent = |at| Some(self.answer.byte(at)? ^ mask(at).unwrap_or(0));
        range.map_while(sent).collect()
    }
}

/// An answer's bytes.
#[derive(Debug)]
struct Answer {
    start: Vec<u8>,
    /// How many of them are its head.
    head: usize,
    /// What follows, again and again; nothing where it ends.
    again: Vec<u8>,
}

impl Answer {
    fn new(start: Vec<u8>) -> Self {
        Self {
            head: head_length(&start),
            start,
            again: Vec::new(),
        }
    }

    fn length(&self) -> u64 {
        match self.again.is_empty() {
            true => self.start.len() as u64,
            false => u64::MAX,
        }
    }

    fn byte(&self, at: u64) -> Option<u8> {
        let at = usize::try_from(at).ok()?;
        match at.checked_sub(self.start.len()) {
            None => self.start.get(at).copied(),
            Some(behind) => self
                .again
                .get(behind.checked_rem(self.again.len())?)
                .copied(),
        }
    }

    /// The same answer with its HTTP wrong, and whether nobody can tell where it ends: nothing may follow it then. Where an
    /// answer only has more than it should, the connection goes on, so that whoever keeps it takes the rest for the answer
    /// to the next request.
    ///
    /// What is added to a body is blanks: whoever reads too much finds JSON that he could take.
    fn framed(framing: Framing, answer: &[u8]) -> (Self, bool) {
        let (head, body) = answer.split_at(head_length(answer));
        let length = body.len();
        let whole = |about_body: &str, body: &[&[u8]]| {
            Self::new([head_with(head, about_body), body.concat()].concat())
        };
        // Never empty, which would be the last chunk.
        let chunk = || [body, b" "].concat();
        let size = format!("{:x}\r\n", length + 1);
        match framing {
            Framing::MalformedChunk => {
                let no_size = b"\r\nnumber\r\n \r\n0\r\n\r\n";
                (whole(CHUNKED, &[size.as_bytes(), &chunk(), no_size]), true)
            }
            Framing::TwoLengths => {
                let more = length + 1;
                let lengths = format!("content-length: {length}\r\ncontent-length: {more}\r\n");
                (whole(&lengths, &[body]), true)
            }
            Framing::NotModifiedWithBody => {
                let status_line = answer.iter().position(|byte| *byte == b'\n').unwrap_or(0);
                let rest = &answer[status_line..];
                let start = [b"HTTP/1.1 304 Not Modified\r".as_slice(), rest].concat();
                (Self::new(start), false)
            }
            Framing::OversizedBody => {
                let more = OVERSIZED_BYTES.saturating_sub(length);
                let about = format!("content-length: {}\r\n", length + more);
                (whole(&about, &[body, " ".repeat(more).as_bytes()]), false)
            }
            Framing::EndlessBody => {
                let blanks = " ".repeat(CHUNK_BYTES);
                let answer = Self {
                    again: format!("{CHUNK_BYTES:x}\r\n{blanks}\r\n").into_bytes(),
                    ..whole(CHUNKED, &[size.as_bytes(), &chunk(), b"\r\n"])
                };
                (answer, false)
            }
            Framing::GzipBomb => {
                let length = GZIP_BOMB.len();
                let about = format!("content-encoding: gzip\r\ncontent-length: {length}\r\n");
                (whole(&about, &[&GZIP_BOMB]), false)
            }
            Framing::Twice => {
                let twice = Self {
                    start: answer.repeat(2),
                    ..Self::new(answer.to_vec())
                };
                (twice, false)
            }
        }
    }
}

/// The same answer with its HTTP written in another way.
fn written(answer: Vec<u8>, http: &Http) -> Vec<u8> {
    let (head, body) = answer.split_at(head_length(&answer));
    let head = String::from_utf8_lossy(head);
    let mut lines = head.split_inclusive('\n').filter(|line| *line != "\r\n");
    let status_line = lines.next().unwrap_or_default();
    let head = match http {
        Http::OtherHead => {
            let (name, length) = UNKNOWN_HEADER;
            let unknown = format!("{name}: {}\r\n", "x".repeat(length));
            let capital = |line: &str| match line.split_once(':') {
                Some((name, value)) => format!("{}:{value}", name.to_ascii_uppercase()),
                None => line.to_owned(),
            };
            let others: String = lines.rev().map(capital).collect();
            format!("{status_line}{unknown}{others}\r\n")
        }
        Http::NoDate => {
            let is_kept = |line: &&str| !line.to_ascii_lowercase().starts_with("date:");
            let others: String = lines.filter(is_kept).collect();
            format!("{status_line}{others}\r\n")
        }
        // An answer without a body may not say that it has chunks.
        Http::Chunked if !body.is_empty() => {
            let mut chunked = head_with(head.as_bytes(), CHUNKED);
            let mut from = 0;
            for end in pieces(body).chain([body.len()]) {
                chunked.extend(format!("{:x}\r\n", end - from).into_bytes());
                chunked.extend([&body[from..end], b"\r\n"].concat());
                from = end;
            }
            chunked.extend(b"0\r\n\r\n");
            return chunked;
        }
        Http::Chunked | Http::Writes => return answer,
    };
    [head.as_bytes(), body].concat()
}

/// Where the pieces of a body end, but for the last one: two to five of about one length, as many as its length says. One
/// of them ends inside a character where there is one of several bytes.
fn pieces(body: &[u8]) -> impl Iterator<Item = usize> {
    let count = 2 + body.len() % 4;
    let inside = body.iter().position(|byte| (0x80..0xc0).contains(byte));
    let evenly = (1..count).map(|piece| body.len() * piece / count);
    let mut ends: Vec<usize> = inside
        .into_iter()
        .chain(evenly.skip(inside.iter().len()))
        .collect();
    ends.sort_unstable();
    ends.dedup();
    ends.into_iter().filter(|end| *end > 0)
}

/// How many of an answer's bytes are its head, the empty line included.
fn head_length(answer: &[u8]) -> usize {
    const END: &[u8] = b"\r\n\r\n";
    let end = answer.windows(END.len()).position(|bytes| bytes == END);
    end.map_or(answer.len(), |at| at + END.len())
}

/// A head that says something else about its body's length and coding.
fn head_with(head: &[u8], about_body: &str) -> Vec<u8> {
    let is_kept = |line: &&[u8]| {
        let line = line.to_ascii_lowercase();
        !line.starts_with(b"content-length:") && line != b"\r\n"
    };
    let lines = head.split_inclusive(|byte| *byte == b'\n').filter(is_kept);
    let about_body: [&[u8]; 2] = [about_body.as_bytes(), b"\r\n"];
    lines.chain(about_body).collect::<Vec<_>>().concat()
}

/// 200 MB of blanks as gzip (RFC 1952). One MB is packed, in blocks that refer to nothing before them: they may follow
/// themselves as often as one likes.
static GZIP_BOMB: LazyLock<Vec<u8>> = LazyLock::new(|| {
    const MEGABYTE: usize = 1_000_000;
    const MEGABYTES: usize = 200;
    let blanks = vec![b' '; MEGABYTE];
    let mut packed = Vec::with_capacity(MEGABYTE / 100);
    Compress::new(Compression::best(), false)
        .compress_vec(&blanks, &mut packed, FlushCompress::Full)
        .expect("packing fails only for a dictionary, and there is none");
    let (mut one, mut all) = (Crc::new(), Crc::new());
    one.update(&blanks);
    (0..MEGABYTES).for_each(|_| all.combine(&one));

    let mut gzip = vec![0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff]; // deflate; no name, no time, no system
    gzip.extend(packed.repeat(MEGABYTES));
    gzip.extend([1, 0, 0, 0xff, 0xff]); // the last block, empty
    gzip.extend(all.sum().to_le_bytes());
    gzip.extend(all.amount().to_le_bytes());
    gzip
});

#[cfg(test)]
mod tests {
    use scenario::Share;

    use super::*;

    const HEAD: &str = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 9\r\ndate: now\r\n\r\n";
    const BODY: &str = "{\"a\": 12}";

    fn steps(faults: &[Fault]) -> Steps {
        let script = Script::of(faults).expect("faults of the wire");
        script.steps(format!("{HEAD}{BODY}").into_bytes())
    }

    /// All that is sent, as text, and how it ends.
    fn played(faults: &[Fault]) -> (String, Option<End>) {
        let (mut sent, mut end) = (Vec::new(), None);
        for step in steps(faults) {
            match step {
                Step::Send(piece) => sent.extend(piece),
                Step::Wait(_) => {}
                Step::End(how) => end = Some(how),
            }
        }
        (String::from_utf8(sent).unwrap(), end)
    }

    #[test]
    fn what_is_no_fault_of_the_wire_makes_no_script() {
        assert_eq!(Script::of(&[]), None);
        assert_eq!(Script::of(&[Fault::Revoke, Fault::Page(502)]), None);
    }

    #[test]
    fn the_first_end_counts_and_comes_at_its_byte() {
        let half = Share::new(0.5).unwrap();
        let whole = HEAD.len() + BODY.len();
        let rows: [(&[Fault], usize, End); 6] = [
            (&[Fault::Reset(Cut::Before)], 0, End::Reset),
            (&[Fault::Close(Cut::After)], 0, End::Close),
            (&[Fault::Hang(Cut::Byte(17))], 17, End::Hang),
            (&[Fault::Reset(Cut::Part(half))], whole / 2, End::Reset),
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
        for (faults, bytes, end) in rows {
            let (sent, ended) = played(faults);
            assert_eq!((sent.len(), ended), (bytes, Some(end)), "{faults:?}");
        }
        let (sent, ended) = played(&[Fault::Hang(Cut::Byte(1_000_000))]);
        assert_eq!((sent.len(), ended), (whole, None), "behind the last byte");
    }

    #[test]
    fn one_bit_is_turned_and_the_connection_goes_on() {
        let (sent, end) = played(&[Fault::FlipBit(Bit::OfByte(HEAD.len() as u64))]);
        assert_eq!((sent, end), (format!("{HEAD}z{}", &BODY[1..]), None));
        let half = Share::new(0.5).unwrap();
        let script = Script::of(&[Fault::FlipBit(Bit::Behind(half))]).unwrap();
        let steps: Vec<Step> = script.steps(b"abcd".to_vec()).collect();
        assert_eq!(steps, [Step::Send(b"ab\xe3d".to_vec())]);
    }

    #[test]
    fn a_slow_answer_comes_in_its_pieces_with_a_pause_between_them() {
        let every = Duration::from_millis(5);
        let (head, body) = (HEAD.len(), BODY.len());
        // How many bytes come at a time.
        let rows = [
            (ResponsePart::All, 60, vec![60, head + body - 60]),
            (ResponsePart::Head, 60, vec![60, head - 60, body]),
            (ResponsePart::Body, 4, vec![head, 4, 4, 1]),
        ];
        for (part, bytes, expected) in rows {
            let slow = Fault::Slow(Slow { bytes, every, part });
            let mut steps = steps(&[slow]);
            for (number, length) in expected.iter().enumerate() {
                if number > 0 {
                    assert_eq!(steps.next(), Some(Step::Wait(every)), "{part:?}");
                }
                assert!(
                    matches!(steps.next(), Some(Step::Send(piece)) if piece.len() == *length),
                    "{part:?}: piece {number} has {length} bytes"
                );
            }
            assert_eq!(steps.next(), None, "{part:?}");
        }
    }

    #[test]
    fn a_wrong_framing_is_wrong_in_that_alone() {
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
                // Bytes that are no text, and no end: below.
                Framing::GzipBomb | Framing::EndlessBody => continue,
            };
            let played = played(&[Fault::Framing(*framing)]);
            assert_eq!(played, (expected, end), "{framing:?}");
        }
    }

    #[test]
    fn another_way_to_write_http_says_the_same() {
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
            let sent = written([head, body].concat().into_bytes(), http);
            assert_eq!(String::from_utf8(sent).unwrap(), expected, "{http:?}");
        }
        let chunked = written([head, body].concat().into_bytes(), &Http::Chunked);
        let expected = [
            &b"HTTP/1.1 200 OK\r\ndate: now\r\ntransfer-encoding: chunked\r\n\r\n"[..],
            b"4\r\n{\"a\"\r\n2\r\n: \r\n2\r\n\"\xc3\r\n3\r\n\xbc\"}\r\n0\r\n\r\n",
        ];
        assert_eq!(chunked, expected.concat());

        let script = Script::of(&[Fault::Http(Http::Writes)]).unwrap();
        let steps = script.steps([head, body].concat().into_bytes());
        let lengths = steps.map(|step| match step {
            Step::Send(piece) => piece.len(),
            other => panic!("{other:?}"),
        });
        assert_eq!(lengths.collect::<Vec<_>>(), [head.len() + 4, 2, 2, 3]);
    }

    #[test]
    fn nothing_is_chunked_that_has_no_body() {
        let answer = b"HTTP/1.1 304 Not Modified\r\n\r\n".to_vec();
        assert_eq!(written(answer.clone(), &Http::Chunked), answer);
    }

    #[test]
    fn a_body_without_end_is_chunks_without_end() {
        let start = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ndate: now\r\n";
        let more = format!("4000\r\n{:16384}\r\n", "");
        let expected = format!(
            "{start}transfer-encoding: chunked\r\n\r\na\r\n{BODY} \r\n{}",
            more.repeat(70)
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
    fn the_bomb_is_200_kb_of_gzip_that_unpack_to_200_mb() {
        assert!(
            (190_000..210_000).contains(&GZIP_BOMB.len()),
            "{} bytes",
            GZIP_BOMB.len()
        );
        let mut unpacked = flate2::read::GzDecoder::new(GZIP_BOMB.as_slice());
        let bytes = std::io::copy(&mut unpacked, &mut std::io::sink()).unwrap();
        assert_eq!(bytes, 200_000_000);
    }
}
