//! Tests of whole runs. Those that measure their own process are separate binaries.

mod faults;
mod herds;
mod incidents;
mod node_faults;
mod worse_faults;
