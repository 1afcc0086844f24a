//! The smallest file that passes the agent's check of a unified kernel image. It does not boot.

/// An image for this machine's architecture, whose `.linux` section is `content`.
pub(crate) fn boot_image(content: &str) -> Vec<u8> {
    const HEADERS: u32 = 512;
    let machine: u16 = if cfg!(target_arch = "aarch64") {
        0xaa64
    } else {
        0x8664
    };
    let mut image = vec![0; HEADERS as usize];
    let mut put = |at: usize, bytes: &[u8]| image[at..at + bytes.len()].copy_from_slice(bytes);
    put(0, b"MZ");
    put(60, &[64]); // The offset of the PE signature.
    put(64, b"PE");
    put(68, &machine.to_le_bytes());
    put(70, &[2]); // The number of sections.
    put(84, &[240]); // The size of the optional header.
    put(88, &[0x0b, 0x02]); // PE32+
    put(156, &[10]); // An EFI application.
    put(196, &[16]); // The number of data directories.
    for (at, name) in [(328, b".osrel"), (368, b".linux")] {
        put(at, name);
        put(at + 16, &(content.len() as u32).to_le_bytes());
        put(at + 20, &HEADERS.to_le_bytes());
    }
    image.extend(content.bytes());
    image
}
