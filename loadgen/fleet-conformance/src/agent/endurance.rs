//! Cases that need repetition or time, and ordered values that cross a digit boundary.

use protocol::endpoint::Endpoint::Sync;
use protocol::id::{AgentVersion, Generation};
use protocol::pbx::release::Manifest;
use protocol::pbx::sync::DocumentResult::Applied;
use serde_json::json;
use tokio::time::Instant;

use super::bench::Bench;
use super::documents::updates;
use super::operations::{UNKNOWN, rotates};
use super::responses::follows_clock;
use crate::{Check, ensure, precondition, untested};

super::cases! {
    "long-run", Public, "SYNC-1", "keeps its routine for up to 130 syncs" => long_run();
    "long-retry-after", Public, "ANS-7", "waits for 15 minutes if a 429 says so" => long_retry_after();
    "many-documents", Public, "ANS-1", "applies 24 documents, past generation 10, release 2027.1.10 and floor 100" => many_documents();
    "many-operations", Public, "OPS-1", "completes 24 operations, with restarts among them" => many_operations();
    "many-restarts", Public, "OPS-2", "keeps its identity and its document through 12 restarts" => many_restarts();
    "many-clock-jumps", Public, "ANS-5", "follows 12 jumps of the portal's clock, from minutes to years" => many_clock_jumps();
    "version-digits", Public, "UPD-1", "downloads a version such as 1.10.0 that a document names" => version_digits(false);
    "version-digits-too-old", Public, "ANS-6", "downloads a version such as 1.10.0 that a 426 names" => version_digits(true);
    "update-after-failures", Public, "UPD-1", "updates after three bad downloads and a rotation, and goes on working" => update_after_failures();
    "generation-digits", Project, "SYNC-7", "applies generations past 100, 256, 2^16, 2^31 and 2^32" => generation_digits();
    "sequence-digits", Project, "SYNC-11", "numbers up to 130 reports in order" => sequence_digits();
}

const SYNCS: u64 = 130;
const REPETITIONS: u64 = 12;

impl Bench {
    /// Starts a case that leaves too much behind for another.
    async fn start_alone(&mut self) -> Check<AgentVersion> {
        self.needs_own_agent()?;
        Ok(self.with_document().await?.agent_version)
    }

    async fn applies(&mut self, generation: Generation) -> Check {
        let report = self.decided(generation).await?;
        self.ensure_result(&report, Applied)
    }
}

async fn long_run(bench: &mut Bench) -> Check {
    let deadline = bench.outage_deadline();
    bench.start_alone().await?;
    rotates(bench, None).await?;
    while bench.reported("a sync", |_| true).await?.sequence < SYNCS && Instant::now() < deadline {
        bench.watch_cycles().await?;
    }
    bench.still_works().await
}

async fn sequence_digits(bench: &mut Bench) -> Check {
    bench.needs_own_agent()?;
    let deadline = bench.outage_deadline();
    let mut previous = bench.running().await?.sequence;
    while previous < SYNCS && Instant::now() < deadline {
        let next = bench.reported("a sync", |_| true).await?.sequence;
        ensure(
            next > previous,
            format!("a `sequence` above {previous}"),
            next,
        )?;
        previous = next;
    }
    Ok(())
}

async fn long_retry_after(bench: &mut Bench) -> Check {
    bench.needs_own_agent()?;
    bench.running().await?;
    let wait = bench.scaled(900.0);
    bench.inject_times(
        1,
        Sync,
        json!({"problem": {"code": "too_many_requests", "retry_after": wait.as_secs() + 1}}),
    )?;
    bench.faulted(1).await?;
    bench.extra_timeout = wait;
    bench.synced().await.map(drop)
}

async fn many_documents(bench: &mut Bench) -> Check {
    let version = bench.start_alone().await?;
    for number in 0..REPETITIONS {
        let manifest = Manifest {
            floor: 94 + number,
            ..bench.new_release(&version)?
        };
        bench.applies(bench.roll_out(&manifest)?).await?;
        // A document can also change without its release.
        let generation = bench.set_document(&bench.agent.node.spec.cluster, &manifest, false)?;
        bench.applies(generation).await?;
    }
    Ok(())
}

async fn generation_digits(bench: &mut Bench) -> Check {
    let version = bench.start_alone().await?;
    let manifest = bench.new_release(&version)?;
    bench.publish(&manifest)?;
    for boundary in [100, 1 << 8, 1 << 16, 1 << 31, 1 << 32] {
        for generation in [boundary - 1, boundary].map(Generation) {
            bench.set_document_from(
                &bench.agent.node.spec.cluster,
                &manifest,
                false,
                generation,
            )?;
            bench.applies(generation).await?;
        }
    }
    Ok(())
}

async fn many_operations(bench: &mut Bench) -> Check {
    bench.needs_own_agent()?;
    bench.needs_command()?;
    for number in 1..=REPETITIONS {
        rotates(bench, None).await?;
        bench.reports_unsupported(&bench.queue(UNKNOWN)?).await?;
        if number % 6 == 0 {
            bench.restart_and_sync().await?;
        }
    }
    Ok(())
}

async fn many_restarts(bench: &mut Bench) -> Check {
    bench.needs_command()?;
    bench.start_alone().await?;
    for _ in 0..REPETITIONS {
        // The monitor checks that the applied generation does not fall.
        bench.restart_and_sync().await?;
    }
    bench.still_works().await
}

async fn many_clock_jumps(bench: &mut Bench) -> Check {
    bench.needs_own_agent()?;
    bench.running().await?;
    for number in 0..REPETITIONS as u32 {
        let offset_ms = 200_000 * (-3_i64).pow(number);
        follows_clock(bench, offset_ms).await?;
    }
    Ok(())
}

/// A later version whose second number has one more digit, so that it sorts before the running one
/// as text.
fn with_more_digits(running: &AgentVersion) -> Option<AgentVersion> {
    let (major, rest) = running.as_str().split_once('.')?;
    let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
    format!("{major}.1{}.0", "0".repeat(digits)).parse().ok()
}

async fn version_digits(bench: &mut Bench, is_demanded: bool) -> Check {
    let running = bench.start_alone().await?;
    let later = with_more_digits(&running)
        .ok_or_else(|| untested(format!("version {running} has no second number")))?;
    let manifest = bench.new_release(&later)?;
    if is_demanded {
        bench.demand(&manifest)?;
    } else {
        bench.roll_out(&manifest)?;
    }
    bench.downloaded(&manifest).await
}

async fn update_after_failures(bench: &mut Bench) -> Check {
    bench.needs_own_agent()?;
    bench.update_target().await?;
    rotates(bench, None).await?;
    for number in 1..=3 {
        let manifest = bench.new_release(&format!("999.0.{number}").parse().map_err(untested)?)?;
        bench.roll_out(&manifest)?;
        match number {
            1 => precondition("the first download", bench.downloaded(&manifest).await)?,
            _ => bench.downloaded(&manifest).await?,
        }
    }
    updates(bench).await?;
    bench.restart_and_sync().await?;
    bench.still_works().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_version_has_one_more_digit() {
        let later = |running: &str| {
            with_more_digits(&running.parse().unwrap()).map(|version| version.to_string())
        };
        assert_eq!(later("1.4.0").as_deref(), Some("1.10.0"));
        assert_eq!(later("0.27-rc.1").as_deref(), Some("0.100.0"));
        assert_eq!(later("dev"), None);
    }
}
