//! The `mock-portal` binary: arguments, wiring and exit codes. The server is implemented in the
//! library.

mod program;

/// As in `loadgen`, mimalloc is used because thousands of connections allocate and free buffers of
/// all sizes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    program::main()
}
