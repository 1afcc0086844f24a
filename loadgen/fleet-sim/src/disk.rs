//! A simulated disk. Completed writes survive a crash, and a write in flight may or may not.

use std::sync::Arc;

/// A disk that holds one record, replaced atomically (FILE-12).
#[derive(Debug, Clone)]
pub struct SimDisk<D> {
    durable: Arc<D>,
    in_flight: Option<Arc<D>>,
}

/// The effect of a crash on a write in flight. A real disk can do either.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum InFlight {
    /// The rename did not reach the disk.
    Lost,
    /// The rename reached the disk, but the writer never learned that.
    Kept,
}

impl<D> SimDisk<D> {
    pub fn new(record: D) -> Self {
        Self {
            durable: Arc::new(record),
            in_flight: None,
        }
    }

    /// Starts a write, replacing any write in flight.
    pub fn begin(&mut self, record: Arc<D>) {
        self.in_flight = Some(record);
    }

    /// Makes the write in flight durable.
    pub fn finish(&mut self) {
        if let Some(record) = self.in_flight.take() {
            self.durable = record;
        }
    }

    /// Fails the write in flight, keeping the old record.
    pub fn fail(&mut self) {
        self.in_flight = None;
    }

    /// Simulates a power loss.
    pub fn crash(&mut self, in_flight: InFlight) {
        match in_flight {
            InFlight::Lost => self.fail(),
            InFlight::Kept => self.finish(),
        }
    }

    /// The durable record.
    pub fn read(&self) -> Arc<D> {
        Arc::clone(&self.durable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_finished_write_is_certain_to_survive() {
        let check = |action: fn(&mut SimDisk<u8>), expected: u8| {
            let mut disk = SimDisk::new(1);
            disk.begin(Arc::new(2));
            action(&mut disk);
            assert_eq!(*disk.read(), expected);
        };
        check(|_| (), 1);
        check(|disk| disk.finish(), 2);
        check(|disk| disk.fail(), 1);
        check(|disk| disk.crash(InFlight::Lost), 1);
        check(|disk| disk.crash(InFlight::Kept), 2);
        // A crash after the write has finished changes nothing.
        check(
            |disk| {
                disk.finish();
                disk.crash(InFlight::Lost);
            },
            2,
        );
    }
}
