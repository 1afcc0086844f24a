//! Simulates the delivery of a response under network faults, without a socket. Produces the bytes
//! that a connection would carry and parses them as the agent's transport does.
//!
//! The outcomes match those of the real transport over real sockets
//! (`loadgen/fleet/tests/runs/faults.rs`).

use std::time::Duration;

use httparse::Status;
use portal_core::EncodedResponse;
use portal_core::fault::script::{End, Script, Step};
use protocol::limits::BODY_BYTES_MAX;
use protocol::outcome::Outcome;

/// More headers than any response has.
const HEADERS_MAX: usize = 100;

/// The result of delivering a response.
#[derive(Debug, PartialEq)]
pub struct Delivery {
    /// The response that the agent receives, or the outcome of the failed call.
    pub received: Result<EncodedResponse, Outcome>,
    /// The delay that the faults add.
    pub later: Duration,
}

impl Delivery {
    /// Applies a fault script to a response. Without a script, the response arrives unchanged. An
    /// injected cut has the same outcome on a new and on a reused connection.
    pub fn of(script: Option<Script>, response: EncodedResponse, _reused: bool) -> Self {
        let Some(script) = script else {
            return Self {
                received: Ok(response),
                later: Duration::ZERO,
            };
        };
        let mut sent = Vec::new();
        let mut delay = Duration::ZERO;
        let mut end = End::Hang;
        for step in script.steps(response.to_http1()) {
            match step {
                Step::Send(bytes) => sent.extend(bytes),
                Step::Wait(span) => delay += span,
                Step::End(ending) => end = ending,
            }
            // An agent never reads more than this.
            if sent.len() > 2 * BODY_BYTES_MAX {
                break;
            }
        }
        let received = parse_response(&sent, &response).and_then(|received| {
            received.ok_or(match end {
                End::Hang => Outcome::TimedOutAnswer,
                End::Reset => Outcome::Reset,
                End::Close => Outcome::ClosedEarly,
            })
        });
        Self {
            received,
            later: delay,
        }
    }
}

/// Parses a response, keeping only the headers that `original` has. Returns `None` if the bytes are
/// incomplete.
fn parse_response(
    sent: &[u8],
    original: &EncodedResponse,
) -> Result<Option<EncodedResponse>, Outcome> {
    let mut lines = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut lines);
    let length = match head.parse(sent) {
        Ok(Status::Complete(length)) => length,
        Ok(Status::Partial) => return Ok(None),
        Err(_) => return Err(Outcome::BrokenAnswer),
    };

    let values = |name: &str| -> Vec<String> {
        let lines = head
            .headers
            .iter()
            .filter(|line| line.name.eq_ignore_ascii_case(name));
        lines
            .map(|line| String::from_utf8_lossy(line.value).into_owned())
            .collect()
    };

    let status = head.code.unwrap_or_default();
    let body = match status {
        204 | 304 => Some(Vec::new()),
        _ if values("Transfer-Encoding") == ["chunked"] => decode_chunked(&sent[length..])?,
        // With an unknown encoding, the body lasts until the connection closes.
        _ if !values("Transfer-Encoding").is_empty() => None,
        _ => {
            let mut lengths = values("Content-Length");
            lengths.dedup();
            let [declared] = &lengths[..] else {
                return Err(Outcome::BrokenAnswer);
            };
            let declared: usize = declared.parse().map_err(|_| Outcome::BrokenAnswer)?;
            if declared > BODY_BYTES_MAX {
                return Err(Outcome::AnswerTooLarge);
            }
            sent.get(length..length + declared).map(<[u8]>::to_vec)
        }
    };

    let mut names: Vec<&'static str> = original.headers.iter().map(|(name, _)| *name).collect();
    names.dedup();
    let headers = names
        .into_iter()
        .flat_map(|name| values(name).into_iter().map(move |value| (name, value)));
    Ok(body.map(|body| EncodedResponse {
        status,
        headers: headers.collect(),
        body,
    }))
}

/// Decodes a chunked body. Returns `None` if it is incomplete. hyper reports a malformed chunk as a
/// read error, like a reset.
fn decode_chunked(mut sent: &[u8]) -> Result<Option<Vec<u8>>, Outcome> {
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
    use scenario::fault::{Bit, Cut, Fault, Framing, Http, ResponsePart, Slow};

    use super::*;

    fn sample_response() -> EncodedResponse {
        EncodedResponse {
            status: 200,
            headers: vec![("Content-Type", "application/json".to_owned())],
            body: b"{}".to_vec(),
        }
    }

    fn deliver(faults: &[Fault]) -> Delivery {
        Delivery::of(Script::from_faults(faults), sample_response(), false)
    }

    #[test]
    fn faults_delay_corrupt_or_drop_response() {
        let slow = Slow {
            bytes: 1,
            every: Duration::from_secs(1),
            part: ResponsePart::Body,
        };
        // The head, then each body byte after a pause.
        let delayed = Delivery {
            received: Ok(sample_response()),
            later: Duration::from_secs(2),
        };
        assert_eq!(deliver(&[Fault::Slow(slow)]), delayed);
        let received = |fault: Fault| deliver(&[fault]).received;
        for (fault, outcome) in [
            (Fault::Reset(Cut::After), Outcome::Reset),
            (Fault::Reset(Cut::Byte(20)), Outcome::Reset),
            (Fault::Close(Cut::After), Outcome::ClosedEarly),
            (Fault::Close(Cut::Byte(20)), Outcome::ClosedEarly),
            (Fault::Hang(Cut::Before), Outcome::TimedOutAnswer),
            (Fault::FlipBit(Bit::OfByte(0)), Outcome::BrokenAnswer),
        ] {
            assert_eq!(received(fault.clone()), Err(outcome), "{fault:?}");
        }
        for framing in Framing::ALL {
            let received = received(Fault::Framing(*framing)).map(|received| received.status);
            let expected = match framing {
                Framing::MalformedChunk => Err(Outcome::Reset),
                Framing::TwoLengths => Err(Outcome::BrokenAnswer),
                Framing::OversizedBody | Framing::EndlessBody => Err(Outcome::AnswerTooLarge),
                Framing::NotModifiedWithBody => Ok(304),
                Framing::GzipBomb | Framing::Twice => Ok(200),
            };
            assert_eq!(received, expected, "{framing:?}");
        }
        for http in Http::ALL {
            assert_eq!(
                received(Fault::Http(*http)),
                Ok(sample_response()),
                "{http:?}"
            );
        }
        let reused = Delivery::of(
            Script::from_faults(&[Fault::Reset(Cut::After)]),
            sample_response(),
            true,
        );
        assert_eq!(reused.received, Err(Outcome::Reset));
        assert_eq!(
            received(Fault::Reset(Cut::Byte(1_000))),
            Ok(sample_response())
        );
    }

    // The effect of flipping the high bit depends on its position: it is invalid in a header name
    // or a number, but allowed in text.
    #[test]
    fn flipped_bit_effect_depends_on_position_and_combines_with_faults() {
        let bytes = sample_response().to_http1();
        let text = String::from_utf8(bytes.clone()).unwrap();
        let flip_bit_at = |needle: &str| {
            let at = text.find(needle).unwrap() as f64 + 0.5;
            let share = scenario::Share::new(at / bytes.len() as f64).unwrap();
            Fault::FlipBit(Bit::Behind(share))
        };
        assert_eq!(
            deliver(&[flip_bit_at("date")]).received,
            Err(Outcome::BrokenAnswer)
        );
        assert_eq!(
            deliver(&[flip_bit_at("1970")]).received,
            Ok(sample_response())
        );
        let body = deliver(&[flip_bit_at("{}")]).received.unwrap().body;
        assert_eq!(body, b"\xfb}");
        let cut = Fault::Close(Cut::Byte(bytes.len() as u64 - 1));
        let result = deliver(&[flip_bit_at("{}"), cut.clone()]).received;
        assert_eq!(result, Err(Outcome::ClosedEarly));
        // Chunks make it longer, so the same byte is no longer its last one.
        let chunked = Fault::Http(Http::Chunked);
        assert_eq!(deliver(&[chunked, cut]).received, Err(Outcome::ClosedEarly));
    }
}
