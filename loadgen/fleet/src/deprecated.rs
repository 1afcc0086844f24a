//! The modules that version 0.1.0 had under other names.

#[deprecated(since = "0.2.0", note = "use `credentials`")]
pub mod foreign {
    pub use crate::credentials::*;
    #[deprecated(since = "0.2.0", note = "use `CredentialError`")]
    pub type Unusable = CredentialError;
}
#[deprecated(since = "0.2.0", note = "use `manifest_cache`")]
pub mod shelf {
    pub use crate::manifest_cache::*;
    #[deprecated(since = "0.2.0", note = "use `ManifestCache`")]
    pub type Shelf = ManifestCache;
    #[deprecated(since = "0.2.0", note = "use `CachingPortal`")]
    pub type Shelved = CachingPortal;
}
#[deprecated(since = "0.2.0", note = "use `agent_problems`")]
pub mod complaint {
    pub use crate::agent_problems::*;
    #[deprecated(since = "0.2.0", note = "use `AgentProblems`")]
    pub type Complaints = AgentProblems;
}
#[deprecated(since = "0.2.0", note = "use `collector`")]
pub mod tally {
    pub use crate::collector::*;
    #[deprecated(since = "0.2.0", note = "use `AgentRecorder`")]
    pub type Place = AgentRecorder;
    #[deprecated(since = "0.2.0", note = "use `MetricsCollector`")]
    pub type Tally = MetricsCollector;
    #[deprecated(since = "0.2.0", note = "use `AcceptedOperation`")]
    pub type TakenOperation = AcceptedOperation;
}
