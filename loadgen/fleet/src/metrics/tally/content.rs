//! Passes responses to the content checks.

use protocol::pbx::call::ResponseBody;

use super::{Origin, Tally};
use crate::content::{NewContent, Opened};

impl Tally {
    /// Returns the parts of a successful response that must be decrypted and passed to [`Self::check_content`].
    pub(crate) fn new_content(&mut self, member: usize, body: &ResponseBody) -> Option<NewContent> {
        if self.standings[member].interference.origin != Origin::Target {
            self.content.skip_response();
            return None;
        }
        self.content.response(member, body)
    }

    pub(crate) fn check_content(&mut self, member: usize, opened: Opened) {
        // With release keys the agent opens its document itself, and reports the same secret.
        if let Some(field) = opened.unopenable().filter(|_| !self.has_release_keys) {
            self.unopenable(member, field);
        }
        self.content.check(member, opened);
    }
}
