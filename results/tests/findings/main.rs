//! Tests the findings on series from a queueing model.

mod cases;
mod incidents;
mod model;
mod rates;
