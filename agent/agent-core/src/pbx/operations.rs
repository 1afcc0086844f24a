//! Operations, from the portal's offer to the delivery of their last event.
//!
//! Of the rest of `pbx`, these modules may use only `host`, `state`, `portal::pacing` and
//! `release::manifest`.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`operate`] | Admitting operations and running their steps |
//! | [`steps`], [`rotate`] | The steps of each operation family; key rotation |
//! | [`verification`], [`undo`] | Whether k3s works after a restore or a rejoin, and the return to the previous state |
//! | [`events`], [`deliver`] | Recording operation events, and delivering them to the portal |

pub(super) mod deliver;
pub(super) mod events;
pub(super) mod operate;
pub(super) mod rotate;
pub(super) mod steps;
mod undo;
mod verification;
