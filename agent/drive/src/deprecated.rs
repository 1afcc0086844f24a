//! Deprecated names from version 0.1.0. Each public module re-exports its `in_*` module.
//!
//! Enums, traits and tuple structs are plain re-exports, which rustc cannot mark as deprecated. A
//! type alias would break imports of their variants and calls of their constructors.

use crate::BaseUrl;
use crate::Connection;
use crate::Failure;
use crate::HttpPortal;
use crate::InvalidUrl;
use crate::Meter;
use crate::Signer;
use crate::Transport;
use crate::files::Root;
use agent_core::machine::Call;
use agent_core::machine::Unreachable;
use protocol::pbx::call::Request;
use std::net::Ipv4Addr;

pub(crate) mod in_root {
    #[deprecated(since = "0.2.0", note = "use `InvalidUrl`")]
    pub type UrlRefused = crate::InvalidUrl;
    pub use crate::ExitReason as Ended;
    #[deprecated(since = "0.2.0", note = "use `DialectHeaders`")]
    pub type Spoken = crate::DialectHeaders;
    pub use crate::TimeoutMode as Patience;
    #[deprecated(since = "0.2.0", note = "use `RawResponse`")]
    pub type Raw = crate::RawResponse;
    #[deprecated(since = "0.2.0", note = "use `Timeouts`")]
    pub type TimeOuts = crate::Timeouts;
}

pub(crate) mod in_base_url {
    #[deprecated(since = "0.2.0", note = "use `InvalidUrl`")]
    pub type UrlRefused = crate::InvalidUrl;
}

pub(crate) mod in_driver {
    pub use crate::ExitReason as Ended;
    #[deprecated(since = "0.2.0", note = "use `log_event`")]
    pub fn tell(event: &agent_core::log_event::LogEvent) {
        crate::driver::log_event(event);
    }
}

pub(crate) mod in_files {
    pub use crate::files::Durability as Outlives;
    #[deprecated(since = "0.2.0", note = "use `temp_path`")]
    pub fn unfinished(file: &std::path::Path) -> std::path::PathBuf {
        crate::files::temp_path(file)
    }
}

pub(crate) mod in_http_manager {
    pub use crate::http_manager::InvalidApiKey as KeyRefused;
}

pub(crate) mod in_http_portal {
    #[deprecated(since = "0.2.0", note = "use `DialectHeaders`")]
    pub type Spoken = crate::DialectHeaders;
}

pub(crate) mod in_tls {
    pub use crate::tls::TlsConfigError as TlsRefused;
    #[deprecated(since = "0.2.0", note = "use `key_pair_problem`")]
    pub fn against_pair(certificate: &[u8], key: &[u8]) -> Option<&'static str> {
        crate::tls::key_pair_problem(certificate, key)
    }
}

pub(crate) mod in_transport {
    #[deprecated(since = "0.2.0", note = "use `Timeouts`")]
    pub type TimeOuts = crate::Timeouts;
    #[deprecated(since = "0.2.0", note = "use `check_reachable`")]
    pub async fn knock(host: &str, port: u16) -> std::io::Result<()> {
        crate::transport::check_reachable(host, port).await
    }
    pub use crate::TimeoutMode as Patience;
    #[deprecated(since = "0.2.0", note = "use `RawResponse`")]
    pub type Raw = crate::RawResponse;
    #[deprecated(since = "0.2.0", note = "use `InvalidHost`")]
    pub type HostRefused = crate::transport::InvalidHost;
}

impl BaseUrl {
    #[deprecated(since = "0.2.0", note = "use `parse_manager`")]
    pub fn of_manager(url: &str) -> Result<Self, InvalidUrl> {
        Self::parse_manager(url)
    }
}

impl Connection {
    #[deprecated(since = "0.2.0", note = "use `simulate_connect_timeout`")]
    pub async fn finds_nobody(&mut self) -> Failure {
        self.simulate_connect_timeout().await
    }
}

impl Root {
    #[deprecated(since = "0.2.0", note = "use `is_system_root`")]
    pub fn is_of_node(&self) -> bool {
        self.is_system_root()
    }
}

impl Transport {
    #[deprecated(since = "0.2.0", note = "use `with_source_address`")]
    pub fn leaving_from(&self, source: Ipv4Addr) -> Self {
        self.with_source_address(source)
    }
}

impl<S: Signer, M: Meter> HttpPortal<S, M> {
    #[deprecated(since = "0.2.0", note = "use `call_while_partitioned`")]
    pub async fn call_in_vain(&mut self, call: &Call<Request>) -> Unreachable {
        self.call_while_partitioned(call).await
    }
}
