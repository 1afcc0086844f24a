//! Tests of the driver and its transport.

mod driver;
mod go_client;
mod http2_server;
mod http_portal;
mod portal;
mod secrets;
mod transport;
