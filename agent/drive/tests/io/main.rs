//! Tests of the driver and its transport.

mod driver;
mod http_portal;
mod portal;
mod secrets;
mod transport;
