//! Patterns for the families of faults, which let the code that injects faults match without `_`.
//!
//! A match names each fault of the families that it implements, and skips the others with
//! `fault_family!`. So a new fault does not compile until it is in a family here, and then until
//! every implementation of that family has an arm for it.

/// A pattern that matches every [`Fault`](crate::fault::catalog::Fault) of the given families, as in
/// `fault_family!(connection | node)`.
#[macro_export]
macro_rules! fault_family {
    // The portal does not accept a connection.
    (connection) => {
        $crate::fault::Fault::Refuse | $crate::fault::Fault::Tls(_)
    };
    // The portal handles the request at another time, or in another state.
    (processing) => {
        $crate::fault::Fault::Revoke
            | $crate::fault::Fault::Pause
            | $crate::fault::Fault::Delay(_)
            | $crate::fault::Fault::Clock(_)
    };
    // Another response replaces the portal's.
    (replacement) => {
        $crate::fault::Fault::Problem(_)
            | $crate::fault::Fault::Page(_)
            | $crate::fault::Fault::Redirect(_)
    };
    // The response is well-formed, but contains something wrong.
    (content) => {
        $crate::fault::Fault::Document(_)
            | $crate::fault::Fault::Operation(_)
            | $crate::fault::Fault::Manifest(_)
            | $crate::fault::Fault::Snapshot(_)
    };
    // The form of the JSON, or a header, changes.
    (encoding) => {
        $crate::fault::Fault::ContentType(_)
            | $crate::fault::Fault::Json(_)
            | $crate::fault::Fault::DateOffsetMs(_)
    };
    // The bytes on the connection, or their timing, change.
    (delivery) => {
        $crate::fault::Fault::Reset(_)
            | $crate::fault::Fault::Close(_)
            | $crate::fault::Fault::Hang(_)
            | $crate::fault::Fault::Slow(_)
            | $crate::fault::Fault::FlipBit(_)
            | $crate::fault::Fault::Framing(_)
            | $crate::fault::Fault::Http(_)
    };
    // A simulated node injects the fault, and a portal never sees it.
    (node) => {
        $crate::fault::Fault::Partition
            | $crate::fault::Fault::ApiDown
            | $crate::fault::Fault::Unhealthy
            | $crate::fault::Fault::Task(_)
            | $crate::fault::Fault::Crash(_)
            | $crate::fault::Fault::Fetch(_)
            | $crate::fault::Fault::Disk(_)
            | $crate::fault::Fault::BootDelay(_)
            | $crate::fault::Fault::NodeClock(_)
            | $crate::fault::Fault::K3s(_)
            | $crate::fault::Fault::Nginx(_)
    };
    ($first:ident $(| $other:ident)+) => {
        $crate::fault_family!($first) $(| $crate::fault_family!($other))+
    };
}
