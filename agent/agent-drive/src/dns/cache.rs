//! Shares the lookups of one host name among the agents of a fleet.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::{Resolved, resolve};

/// The lifetime of a failure, and of addresses without a TTL.
const DEFAULT_TTL: Duration = Duration::from_secs(1);
/// Limits how long a change of the machine's configuration goes unnoticed.
const TTL_MAX: Duration = Duration::from_mins(5);

/// The latest lookup of one name. Concurrent callers wait for a single lookup; if its caller is
/// cancelled, another takes over.
#[derive(Debug, Default)]
pub(crate) struct Cache(Mutex<Arc<OnceCell<Entry>>>);

#[derive(Debug)]
struct Entry {
    result: io::Result<Resolved>,
    expires: Instant,
    uses: AtomicUsize,
}

impl Cache {
    /// Like [`super::lookup`]. `host` must be the same in every call.
    pub(crate) async fn lookup(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        self.get_or_resolve(port, || resolve(host)).await
    }

    async fn get_or_resolve<F: Future<Output = io::Result<Resolved>>>(
        &self,
        port: u16,
        resolve: impl FnOnce() -> F,
    ) -> io::Result<Vec<SocketAddr>> {
        let cell = self.current();
        let entry = cell.get_or_init(|| async { Entry::new(resolve().await) });
        Box::pin(entry).await.addresses(port)
    }

    fn current(&self) -> Arc<OnceCell<Entry>> {
        let mut cell = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if cell.get().is_some_and(|it| it.expires <= Instant::now()) {
            *cell = Arc::default();
        }
        Arc::clone(&cell)
    }
}

impl Entry {
    fn new(result: io::Result<Resolved>) -> Self {
        let ttl = result.as_ref().ok().and_then(|resolved| resolved.ttl);
        Self {
            result,
            expires: Instant::now() + ttl.unwrap_or(DEFAULT_TTL).min(TTL_MAX),
            uses: AtomicUsize::new(0),
        }
    }

    /// Rotates DNS records as a name server would, so that a fleet spreads over the addresses of
    /// the preferred IP version.
    fn addresses(&self, port: u16) -> io::Result<Vec<SocketAddr>> {
        let resolved = self
            .result
            .as_ref()
            .map_err(|error| io::Error::new(error.kind(), error.to_string()))?;
        let mut addresses: Vec<SocketAddr> = resolved
            .addresses
            .iter()
            .map(|ip| (*ip, port).into())
            .collect();
        if resolved.ttl.is_some() {
            let turn = self.uses.fetch_add(1, Relaxed);
            for version in addresses.chunk_by_mut(|a, b| a.is_ipv4() == b.is_ipv4()) {
                version.rotate_left(turn % version.len());
            }
        }
        Ok(addresses)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;
    use tokio::time::{advance, sleep, timeout};

    use super::*;

    /// Looks up a name with two addresses, which takes one second. Without a TTL the lookup fails.
    async fn lookup(cache: &Cache, count: &Cell<u32>, ttl: Option<u64>) -> io::Result<SocketAddr> {
        let addresses = cache.get_or_resolve(443, || async {
            count.set(count.get() + 1);
            sleep(Duration::from_secs(1)).await;
            Ok(Resolved {
                addresses: vec![[127, 0, 0, 1].into(), [127, 0, 0, 2].into()],
                ttl: Some(Duration::from_secs(ttl.ok_or(io::ErrorKind::NotFound)?)),
            })
        });
        Ok(addresses.await?[0])
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_agents_share_one_lookup_and_spread_over_its_addresses() {
        for (ttl, at_first_address) in [(Some(60), 50), (Some(0), 50), (None, 0)] {
            let (cache, count) = Default::default();
            let results = join_all((0..100).map(|_| lookup(&cache, &count, ttl))).await;
            assert_eq!(count.get(), 1);
            assert!(results.iter().all(|it| it.is_ok() == ttl.is_some()));
            let first = "127.0.0.1:443".parse().unwrap();
            let at_first = results.iter().flatten().filter(|it| **it == first);
            assert_eq!(at_first.count(), at_first_address);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn result_expires_with_its_ttl() {
        for (ttl, lifetime) in [(Some(60), 60), (Some(86_400), 300), (None, 1)] {
            let (cache, count) = Default::default();
            for (wait_ms, lookups) in [(0, 1), (lifetime * 1_000 - 1, 1), (1, 2)] {
                advance(Duration::from_millis(wait_ms)).await;
                let _ = lookup(&cache, &count, ttl).await;
                assert_eq!(count.get(), lookups, "{ttl:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_lookup_is_taken_over() {
        let (cache, count) = Default::default();
        let (cancelled, waiting) = tokio::join!(
            timeout(Duration::from_millis(1), lookup(&cache, &count, Some(60))),
            lookup(&cache, &count, Some(60)),
        );
        assert!(cancelled.is_err() && waiting.is_ok());
    }
}
