//! Records the build ID and commit for the version output.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    build_id::emit()
}
