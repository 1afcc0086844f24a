//! Remembers which event requests were rejected, because the same request can become due again
//! after others, and must not be sent more than three times (ANS-2).

use std::collections::VecDeque;
use std::mem;

use protocol::hash::Sha256Hex;

use crate::pbx::portal::pacing::RequestHistory;

const REMEMBERED_MAX: usize = 16;

/// The recent event requests, each identified by the hash of its operation and body.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// The request whose history the sender holds.
    current: Option<Sha256Hex>,
    /// Earlier requests that were rejected at least once, oldest first.
    rejected: VecDeque<(Sha256Hex, RequestHistory)>,
    /// Send one event per request, to isolate the one that the portal rejects.
    pub(super) one_by_one: bool,
}

impl Attempts {
    /// Replaces `history` with that of `request`.
    pub(super) fn select(&mut self, request: Sha256Hex, history: &mut RequestHistory) {
        let previous = self.current.replace(request);
        if previous == Some(request) {
            return;
        }
        let index = self.rejected.iter().position(|(hash, _)| *hash == request);
        let known = index.and_then(|index| self.rejected.remove(index));
        let known_history = known.map(|(_, history)| history);
        let replaced = mem::replace(history, known_history.unwrap_or_default());
        if let Some(previous) = previous.filter(|_| replaced.rejections() > 0) {
            if self.rejected.len() == REMEMBERED_MAX {
                self.rejected.pop_front();
            }
            self.rejected.push_back((previous, replaced));
        }
    }
}
