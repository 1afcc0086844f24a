//! Verifies a signed request as a portal does: `cargo run --example verify_request`.
//!
//! A real portal must also reject revoked agents and repeated signatures (see `docs/protocol.md`).

use std::error::Error;

use protocol::dialect::{Dialect, SignedRequest};
use protocol::limits::CLOCK_SKEW_SECONDS_MAX;
use protocol::sign::{SigningKey, VerifyingKey};
use protocol::time::UnixSeconds;

/// Checks the signature and the timestamp. The error is the code of the portal's response.
fn verify(
    dialect: &Dialect,
    key: &VerifyingKey,
    request: &SignedRequest<'_>,
    signature_header: &str,
    now: UnixSeconds,
) -> Result<(), &'static str> {
    let signature = dialect.parse_signature(signature_header);
    let signed_at = dialect.parse_timestamp(request.timestamp);
    let (signature, signed_at) = signature.zip(signed_at).ok_or("bad_signature")?;
    // The signature covers the body's exact bytes, so verify it before parsing the JSON.
    if !key.verify(&dialect.signed_bytes(request), &signature) {
        return Err("bad_signature");
    }
    if signed_at.0.abs_diff(now.0) > CLOCK_SKEW_SECONDS_MAX {
        return Err("clock_skew");
    }
    Ok(())
}

#[expect(clippy::print_stdout, reason = "the example shows its results")]
fn main() -> Result<(), Box<dyn Error>> {
    let dialect = Dialect::default();
    let now = UnixSeconds(1_796_000_523);

    // The agent signs a request. Its key would come from a secure random source.
    let agent_key = SigningKey::from_seed([1; 32]);
    let request = SignedRequest {
        method: "POST",
        path: "/agent/v1/sync",
        agent_id: "agt_01J9ZZ0000",
        timestamp: &dialect.format_timestamp(now),
        body: br#"{"protocol":1,"sequence":7}"#,
    };
    let signature = dialect.format_signature(&agent_key.sign(&dialect.signed_bytes(&request)));

    // The portal parses the public key once, at enrollment. Parsing rejects weak keys.
    let key = VerifyingKey::parse(&agent_key.public())?;
    let tampered = SignedRequest {
        body: br#"{"protocol":1,"sequence":8}"#,
        ..request
    };
    let later = UnixSeconds(now.0 + 300);
    for (case, request, now, expected) in [
        ("the original request", request, now, Ok(())),
        ("a changed body", tampered, now, Err("bad_signature")),
        ("five minutes later", request, later, Err("clock_skew")),
    ] {
        let result = verify(&dialect, &key, &request, &signature, now);
        println!("{case}: {result:?}");
        assert_eq!(result, expected);
    }
    Ok(())
}

#[test]
fn example_runs() {
    main().unwrap();
}
