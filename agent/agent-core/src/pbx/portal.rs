//! The agent's contact with the portal: how it gets an identity, when it reports, and when it may
//! send any request. A request that serves another subject, such as an operation's events, belongs
//! to that subject.
//!
//! Of the rest of `pbx`, these modules may use only `host` and `state`, with one exception: the
//! pacer asks `operations::rotate` which key signs during a rotation.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`enroll`] | Exchanging a token for an identity, and setting up the node |
//! | [`sync`] | The schedule and content of reports |
//! | [`pacing`] | When requests may be sent, and how each response status is handled |

pub(crate) mod enroll;
pub(super) mod pacing;
pub(super) mod sync;
