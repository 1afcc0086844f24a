//! Tests of whole runs. Those that measure their own process are separate binaries.

mod denominators;
mod faults;
mod herds;
mod incidents;
mod node_faults;
mod pace;
mod unused_settings;
mod worse_faults;
