//! The boot loader's interface: the booted `entry` and the `efi` variables.

pub(super) mod efi;
pub(super) mod entry;
