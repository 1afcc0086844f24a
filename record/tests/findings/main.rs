//! Tests the findings on series from a queueing model.

mod cases;
mod model;
mod rates;
