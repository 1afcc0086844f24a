//! Replays a finished run on the live dashboard, and tracks the position and the speed.
//!
//! A replay starts paused at the end, because the verdict is of most interest. From there it plays
//! from the start, at an adjustable speed. This module has no clock: the caller passes in the
//! elapsed time.

use std::time::Duration;

use results::Micros;
use results::snapshot::Snapshot;

use crate::history::POINTS_MAX;
use crate::key::Key;
use crate::screen::Screen;

/// At the highest speed, a day plays in about 90 seconds.
const DOUBLINGS_MAX: i32 = 10;
/// At the lowest speed, a second plays in eight.
const HALVINGS_MAX: i32 = 3;

/// The playback state of a finished run.
#[derive(Debug, Clone)]
pub struct Replay {
    /// Sorted by time.
    snapshots: Vec<Snapshot>,
    /// The index of the displayed snapshot.
    index: usize,
    /// The playback position, at or after the displayed snapshot.
    position: Micros,
    is_playing: bool,
    /// The base-2 logarithm of the speed.
    doublings: i32,
    /// The index and status that were last applied to the screen.
    applied: Option<(usize, String)>,
}

impl Replay {
    /// A replay that is paused at the end.
    pub fn new(snapshots: Vec<Snapshot>) -> Self {
        let mut replay = Replay {
            snapshots,
            index: 0,
            position: Micros::ZERO,
            is_playing: false,
            doublings: 0,
            applied: None,
        };
        replay.seek(usize::MAX);
        replay
    }

    /// Handles a playback key.
    pub fn press(&mut self, key: Key) {
        match key {
            Key::Char(' ') => {
                if self.is_at_end() {
                    self.seek(0);
                }
                self.is_playing = !self.is_playing;
            }
            Key::Left => self.seek_and_pause(self.index.saturating_sub(1)),
            Key::Right => self.seek_and_pause(self.index + 1),
            Key::Home => self.seek_and_pause(0),
            Key::End => self.seek_and_pause(usize::MAX),
            Key::Char('+' | '=') => self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX),
            Key::Char('-') => self.doublings = (self.doublings - 1).max(-HALVINGS_MAX),
            _ => {}
        }
    }

    /// Advances playback by `elapsed` real time, and pauses at the end.
    pub fn advance(&mut self, elapsed: Duration) {
        if !self.is_playing {
            return;
        }
        self.position = self.position + Micros::from(elapsed.mul_f64(self.speed()));
        let passed = self
            .snapshots
            .partition_point(|snapshot| snapshot.at <= self.position);
        self.index = passed.saturating_sub(1).max(self.index);
        self.is_playing = !self.is_at_end();
    }

    /// The status label for the title bar, such as `PAUSED`.
    pub fn status(&self) -> String {
        let label = if self.is_playing { "PLAYING" } else { "PAUSED" };
        match self.doublings {
            0 => label.to_owned(),
            _ => format!("{label} {}x", self.speed()),
        }
    }

    fn speed(&self) -> f64 {
        2_f64.powi(self.doublings)
    }

    /// Loads the snapshots up to the current position into `screen`, and returns whether anything
    /// changed.
    pub fn show(&mut self, screen: &mut Screen) -> bool {
        let applied = Some((self.index, self.status()));
        if applied == self.applied {
            return false;
        }
        self.applied = applied;
        screen.clear();
        let until = self.snapshots.len().min(self.index + 1);
        let from = until.saturating_sub(POINTS_MAX);
        for index in from..until {
            let mut snapshot = self.snapshots[index].clone();
            // A result stores only the final evaluation, so show that one throughout.
            if let Some(last) = self.snapshots.last()
                && index == self.index
                && snapshot.judged_at.is_none()
            {
                snapshot.judged_at = last.judged_at;
                snapshot.judgements.clone_from(&last.judgements);
            }
            screen.update(snapshot);
        }
        screen.set_status(&self.status());
        true
    }

    fn is_at_end(&self) -> bool {
        self.index + 1 >= self.snapshots.len()
    }

    /// Seeks and pauses.
    fn seek_and_pause(&mut self, to: usize) {
        self.seek(to);
        self.is_playing = false;
    }

    fn seek(&mut self, to: usize) {
        self.index = to.min(self.snapshots.len().saturating_sub(1));
        self.position = self
            .snapshots
            .get(self.index)
            .map_or(Micros::ZERO, |snapshot| snapshot.at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replay() -> Replay {
        let second = |at| Snapshot {
            at: Micros::from_seconds(at),
            ..Snapshot::default()
        };
        Replay::new((1..=60).map(second).collect())
    }

    fn current_second(replay: &Replay) -> u64 {
        replay.snapshots[replay.index].at.0 / 1_000_000
    }

    #[test]
    fn starts_at_end_and_plays_from_start() {
        let mut replay = replay();
        assert_eq!(
            (current_second(&replay), replay.status().as_str()),
            (60, "PAUSED")
        );
        replay.advance(Duration::from_secs(5));
        assert_eq!(current_second(&replay), 60);
        replay.press(Key::Char(' '));
        assert_eq!(
            (current_second(&replay), replay.status().as_str()),
            (1, "PLAYING")
        );
        replay.advance(Duration::from_millis(900));
        assert_eq!(current_second(&replay), 1);
        replay.advance(Duration::from_millis(200));
        assert_eq!(current_second(&replay), 2);
        replay.press(Key::Char(' '));
        replay.advance(Duration::from_secs(5));
        assert_eq!(
            (current_second(&replay), replay.status().as_str()),
            (2, "PAUSED")
        );
        replay.press(Key::Char(' '));
        replay.advance(Duration::from_secs(1_000));
        assert_eq!(
            (current_second(&replay), replay.status().as_str()),
            (60, "PAUSED")
        );
    }

    #[test]
    fn stepping_and_jumping_leave_replay_paused() {
        let mut replay = replay();
        let rows = [
            (Key::Right, 60),
            (Key::Left, 59),
            (Key::Left, 58),
            (Key::Right, 59),
            (Key::Home, 1),
            (Key::Left, 1),
            (Key::End, 60),
        ];
        for (key, at) in rows {
            replay.press(key);
            assert_eq!(
                (current_second(&replay), replay.is_playing),
                (at, false),
                "{key:?}"
            );
        }
    }

    #[test]
    fn speed_doubles_within_bounds() {
        let mut replay = replay();
        replay.press(Key::Char(' '));
        replay.press(Key::Char('+'));
        replay.press(Key::Char('='));
        assert_eq!(replay.status(), "PLAYING 4x");
        replay.advance(Duration::from_secs(5));
        assert_eq!(current_second(&replay), 21);
        for _ in 0..3 {
            replay.press(Key::Char('-'));
        }
        assert_eq!(replay.status(), "PLAYING 0.5x");
        replay.advance(Duration::from_secs(4));
        assert_eq!(current_second(&replay), 23);
        for _ in 0..100 {
            replay.press(Key::Char('-'));
        }
        assert_eq!(replay.status(), "PLAYING 0.125x");
        for _ in 0..100 {
            replay.press(Key::Char('+'));
        }
        assert_eq!(replay.status(), "PLAYING 1024x");
    }

    #[test]
    fn handles_run_without_snapshots() {
        let mut replay = Replay::new(Vec::new());
        for key in [Key::Char(' '), Key::Left, Key::Right, Key::End] {
            replay.press(key);
            replay.advance(Duration::from_secs(1));
        }
        assert_eq!(replay.status(), "PAUSED");
    }
}
