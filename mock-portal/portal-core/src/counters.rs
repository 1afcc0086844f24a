//! Lock-free, fixed-size response counters by endpoint and error code. Each request is counted
//! exactly once.

use std::sync::atomic::{AtomicU64, Ordering};

use protocol::endpoint::Endpoint;
use protocol::mutant;
use protocol::problem::ProblemCode;

use crate::control::{CounterLine, Counters};
use crate::response::{Content, PortalResponse};

/// A table with a row for unrouted requests and one for each endpoint. The columns are: no
/// response, 200, and one for each error code.
pub(crate) struct ResponseCounters([[AtomicU64; COLUMNS]; ROWS]);

const ROWS: usize = Endpoint::ALL.len() + 1;
const COLUMNS: usize = FIRST_ERROR_COLUMN + ProblemCode::ALL.len();
const NO_RESPONSE_COLUMN: usize = 0;
const SUCCESS_COLUMN: usize = 1;
const FIRST_ERROR_COLUMN: usize = 2;

impl ResponseCounters {
    pub(crate) fn new() -> Self {
        Self(std::array::from_fn(|_| {
            std::array::from_fn(|_| AtomicU64::new(0))
        }))
    }

    pub(crate) fn count(&self, response: &PortalResponse) {
        if mutant!("forgets-to-count") && response.endpoint == Some(Endpoint::Manifest) {
            return;
        }
        let column = match &response.content {
            Content::Unheard { .. } => NO_RESPONSE_COLUMN,
            Content::Done(_) => SUCCESS_COLUMN,
            Content::Refused(rejection) => FIRST_ERROR_COLUMN + rejection.problem.code as usize,
        };
        self.add(response.endpoint, column);
    }

    /// Counts a request that received no response.
    pub(crate) fn count_unanswered(&self, endpoint: Option<Endpoint>) {
        self.add(endpoint, NO_RESPONSE_COLUMN);
    }

    fn add(&self, endpoint: Option<Endpoint>, column: usize) {
        let row = endpoint.map_or(0, |endpoint| 1 + endpoint as usize);
        self.0[row][column].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> Counters {
        self.lines(|cell| cell.load(Ordering::Relaxed))
    }

    /// Reads and resets the counters. A concurrent request appears in either this reading or the
    /// next, never both.
    pub(crate) fn take(&self) -> Counters {
        self.lines(|cell| cell.swap(0, Ordering::Relaxed))
    }

    fn lines(&self, read: impl Fn(&AtomicU64) -> u64) -> Counters {
        let endpoints = std::iter::once(None).chain(Endpoint::ALL.iter().copied().map(Some));
        let rows = endpoints.zip(&self.0).flat_map(|(endpoint, row)| {
            let codes = ProblemCode::ALL
                .iter()
                .map(|code| (code.status(), Some(*code)));
            let read = &read;
            let columns = [(0, None), (200, None)].into_iter().chain(codes).zip(row);
            columns.map(move |((status, code), cell)| CounterLine {
                endpoint,
                status,
                code,
                count: read(cell),
            })
        });
        Counters {
            answers: rows.filter(|line| line.count > 0).collect(),
        }
    }
}
