//! Tests of the wire format.

mod dialect;
mod messages;
mod replies;
mod round_trip;
mod vectors;
