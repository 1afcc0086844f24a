//! Tests of the wire format.

mod dialect;
mod dialect_requests;
mod messages;
mod replies;
mod round_trip;
mod vectors;
