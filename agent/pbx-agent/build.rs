//! Records the build ID and commit for the version output.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Cargo does not know that the linker script and the compiler wrappers are inputs.
    for file in ["lab", "static", "static.ld"] {
        println!("cargo::rerun-if-changed=../../xtask/rustc/{file}");
    }
    build_id::emit()
}
