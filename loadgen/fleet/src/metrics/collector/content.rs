//! Passes responses to the content checks.

use protocol::pbx::call::ResponseBody;

use super::{MetricsCollector, Origin};
use crate::content::{DecryptedContent, NewContent};

impl MetricsCollector {
    /// Returns the parts of a successful response that must be decrypted and passed to [`Self::check_content`].
    pub(crate) fn new_content(&mut self, index: usize, body: &ResponseBody) -> Option<NewContent> {
        if self.agents[index].interference.origin != Origin::Target {
            self.content.skip_response();
            return None;
        }
        self.content.response(index, body)
    }

    pub(crate) fn check_content(&mut self, index: usize, decrypted: DecryptedContent) {
        // With release keys the agent opens its document itself, and reports the same secret.
        if let Some(field) = decrypted.unopenable().filter(|_| !self.has_release_keys) {
            self.record_unopenable_secret(index, field);
        }
        self.content.check(index, decrypted);
    }
}
