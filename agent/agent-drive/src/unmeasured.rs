//! Common settings for requests that a run does not measure: downloads, S3, tokens and control
//! calls.

use std::time::Duration;

use protocol::limits::CONNECT_SECONDS_MAX;

use crate::dns::Resolver;

/// How long an idle connection is reused. It is below any idle timeout of whole seconds, whether
/// announced or not.
pub const IDLE_MAX: Duration = Duration::from_millis(500);

/// A client that follows no redirect and ignores the environment's proxy.
pub fn client_builder() -> reqwest::ClientBuilder {
    reqwest::Client::builder()
        .dns_resolver(Resolver)
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        // reqwest divides this among the host's addresses, so a silent one does not hide the
        // others.
        .connect_timeout(Duration::from_secs(CONNECT_SECONDS_MAX))
        .pool_idle_timeout(IDLE_MAX)
}
