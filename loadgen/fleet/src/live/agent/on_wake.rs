//! Polls a future only after it has asked to be woken.
//!
//! An agent's task wakes several times per sync. Polling its rare events each time, such as the end
//! of the run, would touch cold memory and take locks that all agents share.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

struct Signal {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Awaits `future`. The result must always be polled by the same task.
pub(super) fn on_wake<F: Future>(mut future: Pin<&mut F>) -> impl Future<Output = F::Output> {
    let mut signal: Option<Arc<Signal>> = None;
    poll_fn(move |context| {
        let signal = signal.get_or_insert_with(|| {
            Arc::new(Signal {
                is_woken: AtomicBool::new(true),
                task: context.waker().clone(),
            })
        });
        // Unlike a swap, a load lets the CPU continue while it fetches the cold flag.
        if !(signal.is_woken.load(Ordering::Relaxed)
            && signal.is_woken.swap(false, Ordering::Acquire))
        {
            return Poll::Pending;
        }
        future
            .as_mut()
            .poll(&mut Context::from_waker(&Arc::clone(signal).into()))
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn future_is_polled_only_at_first_and_when_woken() {
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        let polls = Cell::new(0);
        let counted = pin!(poll_fn(|context| {
            polls.set(polls.get() + 1);
            Pin::new(&mut receiver).poll(context)
        }));
        let other_work = async {
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
            sender.send(7).unwrap();
        };
        let (received, ()) = tokio::join!(on_wake(counted), other_work);
        assert_eq!((received, polls.get()), (Ok(7), 2));
    }
}
