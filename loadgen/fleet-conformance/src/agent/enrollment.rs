//! The responses to an enrollment. No case lets it succeed, so that one agent can go through
//! several.

use protocol::endpoint::Endpoint::Enroll;
use serde_json::Value;

use super::bench::{Bench, REACTION_SECONDS, lost_response, problem};
use super::responses::too_many_requests;
use crate::Check;

super::cases! {
    "enroll-retry-after", Public, "ENR-9", "waits as long as a 429 says" => waits();
    "enroll-conflict", Public, "ENR-9", "retries with backoff after `conflict`" => retries(problem("conflict"));
    "enroll-unavailable", Public, "ENR-9", "retries with backoff after a 503" => retries(problem("internal"));
    "enroll-lost", Public, "ENR-10", "asks again with the same keys after a lost response" => retries(lost_response());
    "enroll-restart", Public, "ENR-1", "keeps its keys when it is killed during enrollment" => keeps_keys();
    "token-invalid", Public, "ENR-7", "tries an invalid token at most three times" => gives_up("invalid_token");
    "token-used", Public, "ENR-7", "tries a used token at most three times" => gives_up("token_used");
    "token-expired", Public, "ENR-7", "tries an expired token at most three times" => gives_up("token_expired");
    "token-server", Public, "ENR-7", "tries another server's token at most three times" => gives_up("server_mismatch");
    "image-mismatch", Public, "ENR-8", "idles after `image_mismatch`" => gives_up("image_mismatch");
}

async fn retries(bench: &mut Bench, fault: Value) -> Check {
    bench.inject(Enroll, fault)?;
    bench.faulted(3).await.map(drop)
}

async fn waits(bench: &mut Bench) -> Check {
    retries(bench, too_many_requests(bench)).await
}

async fn keeps_keys(bench: &mut Bench) -> Check {
    bench.needs_command()?;
    bench.inject(Enroll, lost_response())?;
    bench.faulted(1).await?;
    bench.restart().await?;
    bench.faulted(2).await.map(drop)
}

async fn gives_up(bench: &mut Bench, code: &str) -> Check {
    bench.needs_own_agent()?;
    bench.inject(Enroll, problem(code))?;
    bench.faulted(1).await?;
    bench.watch(REACTION_SECONDS).await
}
