//! What an agent hears of an answer whose way is troubled, where there is no wire: the same bytes as there would be on one, read
//! as an agent's own transport reads them.
//!
//! Its rows are those that this transport tells over real sockets (`loadgen/fleet/tests/faults.rs`).

use std::time::Duration;

use httparse::Status;
use portal_core::EncodedResponse;
use portal_core::fault::script::{End, Script, Step};
use protocol::limits::BODY_BYTES_MAX;
use record::Outcome;

/// More lines than an answer's head has.
const LINES_MAX: usize = 100;

/// What comes of an answer.
#[derive(Debug, PartialEq)]
pub struct Way {
    /// What is heard, or how the call ends without.
    pub heard: Result<EncodedResponse, Outcome>,
    /// How much later than with others.
    pub later: Duration,
}

/// How a request ends whose connection ends so before the first byte of an answer. One that was `kept` from the call before
/// looks as if it had been closed meanwhile.
pub(super) fn unanswered(kept: bool, outcome: Outcome) -> Outcome {
    match kept {
        true => Outcome::StaleConnection,
        false => outcome,
    }
}

impl Way {
    /// What a script makes of an answer; without one it comes as it is.
    pub fn of(script: Option<Script>, answer: EncodedResponse, kept: bool) -> Self {
        let Some(script) = script else {
            return Self {
                heard: Ok(answer),
                later: Duration::ZERO,
            };
        };
        let (mut sent, mut later, mut end) = (Vec::new(), Duration::ZERO, End::Hang);
        for step in script.steps(answer.to_http1()) {
            match step {
                Step::Send(bytes) => sent.extend(bytes),
                Step::Wait(span) => later += span,
                Step::End(how) => end = how,
            }
            // An agent reads no more of any.
            if sent.len() > 2 * BODY_BYTES_MAX {
                break;
            }
        }
        let heard = read(&sent, &answer).and_then(|heard| {
            heard.ok_or(match end {
                End::Hang => Outcome::TimedOutAnswer,
                End::Reset => unanswered(kept && sent.is_empty(), Outcome::Reset),
                End::Close => unanswered(kept && sent.is_empty(), Outcome::ClosedEarly),
            })
        });
        Self { heard, later }
    }
}

/// The answer that these bytes are, with those headers that `written` has; none while more of it is to come.
fn read(sent: &[u8], written: &EncodedResponse) -> Result<Option<EncodedResponse>, Outcome> {
    let mut lines = [httparse::EMPTY_HEADER; LINES_MAX];
    let mut head = httparse::Response::new(&mut lines);
    let length = match head.parse(sent) {
        Ok(Status::Complete(length)) => length,
        Ok(Status::Partial) => return Ok(None),
        Err(_) => return Err(Outcome::BrokenAnswer),
    };
    let values = |name: &str| -> Vec<String> {
        let lines = head.headers.iter();
        let lines = lines.filter(|line| line.name.eq_ignore_ascii_case(name));
        lines
            .map(|line| String::from_utf8_lossy(line.value).into_owned())
            .collect()
    };
    let status = head.code.unwrap_or_default();
    let body = match status {
        204 | 304 => Some(Vec::new()),
        _ if values("Transfer-Encoding") == ["chunked"] => unchunked(&sent[length..])?,
        // Nobody knows that encoding, so the body lasts until the connection ends.
        _ if !values("Transfer-Encoding").is_empty() => None,
        _ => {
            let mut lengths = values("Content-Length");
            lengths.dedup();
            let [said] = &lengths[..] else {
                return Err(Outcome::BrokenAnswer);
            };
            let said: usize = said.parse().map_err(|_| Outcome::BrokenAnswer)?;
            if said > BODY_BYTES_MAX {
                return Err(Outcome::AnswerTooLarge);
            }
            sent.get(length..length + said).map(<[u8]>::to_vec)
        }
    };
    let mut names: Vec<&'static str> = written.headers.iter().map(|(name, _)| *name).collect();
    names.dedup();
    let headers = names.into_iter().flat_map(|name| {
        let values = values(name).into_iter();
        values.map(move |value| (name, value))
    });
    Ok(body.map(|body| EncodedResponse {
        status,
        headers: headers.collect(),
        body,
    }))
}

/// The body that these chunks are; none while more of them are to come. Of one that is wrong hyper says only that reading it
/// failed, as it does of a connection.
fn unchunked(mut sent: &[u8]) -> Result<Option<Vec<u8>>, Outcome> {
    let mut body = Vec::new();
    loop {
        let Status::Complete((start, length)) =
            httparse::parse_chunk_size(sent).map_err(|_| Outcome::Reset)?
        else {
            return Ok(None);
        };
        let end = start.saturating_add(usize::try_from(length).unwrap_or(usize::MAX));
        let Some(chunk) = sent.get(start..end) else {
            return Ok(None);
        };
        body.extend_from_slice(chunk);
        if body.len() > BODY_BYTES_MAX {
            return Err(Outcome::AnswerTooLarge);
        }
        sent = match sent[end..].split_at_checked(2) {
            None => return Ok(None),
            Some((b"\r\n", _)) if length == 0 => return Ok(Some(body)),
            Some((b"\r\n", rest)) => rest,
            Some(_) => return Err(Outcome::Reset),
        };
    }
}

#[cfg(test)]
mod tests {
    use scenario::Fault;
    use scenario::fault::kind::{Bit, Cut, Framing, Http, ResponsePart, Slow};

    use super::*;

    fn answer() -> EncodedResponse {
        EncodedResponse {
            status: 200,
            headers: vec![("Content-Type", "application/json".to_owned())],
            body: b"{}".to_vec(),
        }
    }

    fn way(faults: &[Fault]) -> Way {
        Way::of(Script::of(faults), answer(), false)
    }

    #[test]
    fn an_answer_comes_late_or_bent_or_not_at_all() {
        let slow = Slow {
            bytes: 1,
            every: Duration::from_secs(1),
            part: ResponsePart::Body,
        };
        // Its head, and each byte after a pause.
        let late = Way {
            heard: Ok(answer()),
            later: Duration::from_secs(2),
        };
        assert_eq!(way(&[Fault::Slow(slow)]), late);
        let heard = |fault: Fault| way(&[fault]).heard;
        for (fault, outcome) in [
            (Fault::Reset(Cut::After), Outcome::Reset),
            (Fault::Reset(Cut::Byte(20)), Outcome::Reset),
            (Fault::Close(Cut::After), Outcome::ClosedEarly),
            (Fault::Close(Cut::Byte(20)), Outcome::ClosedEarly),
            (Fault::Hang(Cut::Before), Outcome::TimedOutAnswer),
            (Fault::FlipBit(Bit::OfByte(0)), Outcome::BrokenAnswer),
        ] {
            assert_eq!(heard(fault.clone()), Err(outcome), "{fault:?}");
        }
        for framing in Framing::ALL {
            let heard = heard(Fault::Framing(*framing)).map(|heard| heard.status);
            let due = match framing {
                Framing::MalformedChunk => Err(Outcome::Reset),
                Framing::TwoLengths => Err(Outcome::BrokenAnswer),
                Framing::OversizedBody | Framing::EndlessBody => Err(Outcome::AnswerTooLarge),
                Framing::NotModifiedWithBody => Ok(304),
                Framing::GzipBomb | Framing::Twice => Ok(200),
            };
            assert_eq!(heard, due, "{framing:?}");
        }
        for http in Http::ALL {
            assert_eq!(heard(Fault::Http(*http)), Ok(answer()), "{http:?}");
        }
        let kept = Way::of(Script::of(&[Fault::Reset(Cut::After)]), answer(), true);
        assert_eq!(kept.heard, Err(Outcome::StaleConnection));
        assert_eq!(heard(Fault::Reset(Cut::Byte(1_000))), Ok(answer()));
    }

    // What the highest bit does depends on where it is: no name and no number has it, and a text may.
    #[test]
    fn a_bit_does_what_it_does_where_it_is_whatever_else_goes_wrong() {
        let written = answer().to_http1();
        let text = String::from_utf8(written.clone()).unwrap();
        let turned = |place: &str| {
            let at = text.find(place).unwrap() as f64 + 0.5;
            let share = scenario::Share::new(at / written.len() as f64).unwrap();
            Fault::FlipBit(Bit::Behind(share))
        };
        assert_eq!(way(&[turned("date")]).heard, Err(Outcome::BrokenAnswer));
        assert_eq!(way(&[turned("1970")]).heard, Ok(answer()));
        let body = way(&[turned("{}")]).heard.unwrap().body;
        assert_eq!(body, b"\xfb}");
        let cut = Fault::Close(Cut::Byte(written.len() as u64 - 1));
        let ended = way(&[turned("{}"), cut.clone()]).heard;
        assert_eq!(ended, Err(Outcome::ClosedEarly));
        // Chunks make it longer, so the same byte is no longer its last one.
        let chunked = Fault::Http(Http::Chunked);
        assert_eq!(way(&[chunked, cut]).heard, Err(Outcome::ClosedEarly));
    }
}
