//! The portal's desired state: whether a document is accepted, and which agent applies it when.
//! Add-ons have their own module, `addon`.
//!
//! Of the rest of `pbx`, these modules may use only `host`, `state`, `addon`, `portal::pacing` and
//! `release::manifest`.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`document`] | Accepting or rejecting a document |
//! | [`converge`] | Applying the accepted document to the node and the cluster |
//! | [`leadership`] | Electing the agent that may change the cluster's configuration |
//! | [`window`] | Maintenance window calculations |

pub(super) mod converge;
pub(super) mod document;
pub(super) mod leadership;
mod window;
