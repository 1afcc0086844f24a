//! Staggered attempts at equivalent servers, so that a silent or failing one does not hide the
//! others (RFC 8305).

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

/// Starts each attempt when an earlier one fails, or `delay` after the previous start. Returns the
/// first success, or all errors in the order in which they occurred.
pub(crate) async fn first_success<T, E>(
    attempts: impl IntoIterator<Item = impl Future<Output = Result<T, E>>>,
    delay: Duration,
) -> Result<T, Vec<E>> {
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    for attempt in attempts {
        running.push(attempt);
        match timeout(delay, running.next()).await {
            Ok(Some(Ok(value))) => return Ok(value),
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) | Err(_) => {}
        }
    }
    while let Some(result) = running.next().await {
        match result {
            Ok(value) => return Ok(value),
            Err(error) => errors.push(error),
        }
    }
    Err(errors)
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn attempts_are_staggered_and_the_first_success_wins() {
        // Each attempt is its duration in seconds and its result. The delay is 10 s.
        for (attempts, expected, seconds) in [
            (vec![(1, Ok('a')), (0, Ok('b'))], Ok('a'), 1),
            (vec![(99, Ok('a')), (1, Ok('b'))], Ok('b'), 11),
            (vec![(1, Err('a')), (1, Ok('b'))], Ok('b'), 2),
            (vec![(15, Ok('a')), (1, Err('b'))], Ok('a'), 15),
            (vec![(15, Err('a')), (1, Err('b'))], Err(vec!['b', 'a']), 15),
            (vec![], Err(vec![]), 0),
        ] {
            let start = Instant::now();
            let attempts = attempts.into_iter().map(|(seconds, result)| async move {
                sleep(Duration::from_secs(seconds)).await;
                result
            });
            let result = first_success(attempts, Duration::from_secs(10)).await;
            assert_eq!((result, start.elapsed().as_secs()), (expected, seconds));
        }
    }
}
