//! The units and small data structures that all other folders use: time, labels, request outcomes,
//! histograms and text formatting.
//!
//! These modules use no other folder.

pub(crate) mod histogram;
pub(crate) mod label;
pub(crate) mod micros;
pub(crate) mod text;
