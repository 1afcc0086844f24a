//! Deprecated names from version 0.1.0. Each public module re-exports its `in_*` module.
//!
//! Enums, traits and tuple structs are plain re-exports, which rustc cannot mark as deprecated. A
//! type alias would break imports of their variants and calls of their constructors.

use crate::Replay;
use crate::Screen;
use crate::Terminal;
use crate::Theme;
use crate::history::History;
use record::Snapshot;
use record::agents::AgentQuery;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

pub(crate) mod in_root {
    #[deprecated(since = "0.2.0", note = "use `theme`")]
    pub mod look {
        pub use crate::theme::*;
        #[deprecated(since = "0.2.0", note = "use `Theme`")]
        pub type Look = Theme;
    }
    #[deprecated(since = "0.2.0", note = "use `history`")]
    pub mod past {
        pub use crate::history::*;
        #[deprecated(since = "0.2.0", note = "use `POINTS_MAX`")]
        pub const POINTS_KEPT: usize = POINTS_MAX;
        #[deprecated(since = "0.2.0", note = "use `History`")]
        pub type Past = History;
    }
    #[deprecated(since = "0.2.0", note = "use `screenshot`")]
    pub mod picture {
        pub use crate::screenshot::*;
    }
    #[deprecated(since = "0.2.0", note = "use `Theme`")]
    pub type Look = crate::Theme;
    pub use crate::UserCommand as Wish;
}

pub(crate) mod in_key {
    #[deprecated(since = "0.2.0", note = "use `KeyDecoder`")]
    pub type Keys = crate::key::KeyDecoder;
}

pub(crate) mod in_screen {
    #[deprecated(since = "0.2.0", note = "use `LOG_LINES_MAX`")]
    pub const LINES_KEPT: usize = crate::screen::LOG_LINES_MAX;
    pub use crate::UserCommand as Wish;
}

impl History {
    #[deprecated(since = "0.2.0", note = "use `push`")]
    pub fn see(&mut self, snapshot: &Snapshot) {
        self.push(snapshot);
    }
}

impl Replay {
    #[deprecated(since = "0.2.0", note = "use `advance`")]
    pub fn pass(&mut self, elapsed: Duration) {
        self.advance(elapsed);
    }
    #[deprecated(since = "0.2.0", note = "use `status`")]
    pub fn word(&self) -> String {
        self.status()
    }
}

impl Screen {
    #[deprecated(since = "0.2.0", note = "use `for_replay`")]
    pub fn of_replay(theme: Theme) -> Self {
        Self::for_replay(theme)
    }
    #[deprecated(since = "0.2.0", note = "use `update`")]
    pub fn see(&mut self, snapshot: Snapshot) {
        self.update(snapshot);
    }
    #[deprecated(since = "0.2.0", note = "use `clear`")]
    pub fn forget(&mut self) {
        self.clear();
    }
    #[deprecated(since = "0.2.0", note = "use `set_ending`")]
    pub fn ends(&mut self) {
        self.set_ending();
    }
    #[deprecated(since = "0.2.0", note = "use `set_status`")]
    pub fn says(&mut self, status: &str) {
        self.set_status(status);
    }
    #[deprecated(since = "0.2.0", note = "use `show_message`")]
    pub fn tells(&mut self, text: &str) {
        self.show_message(text);
    }
    #[deprecated(since = "0.2.0", note = "use `agents_query`")]
    pub fn asks(&self) -> Option<AgentQuery> {
        self.agents_query()
    }
    #[deprecated(since = "0.2.0", note = "use `text_summary`")]
    pub fn in_words(&self) -> Vec<String> {
        self.text_summary()
    }
}

impl Terminal {
    #[deprecated(since = "0.2.0", note = "use `acquire`")]
    pub fn take(fd: impl AsFd) -> io::Result<Self> {
        Self::acquire(fd)
    }
}
