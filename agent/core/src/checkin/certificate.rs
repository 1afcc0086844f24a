//! The locations of the TLS certificates that nginx and the mail services use.

fn certificate(domain: &str) -> String {
    format!("/etc/ssl/certs/{domain}.crt")
}

/// The paths of a domain's certificate and key.
pub fn certificate_files(domain: &str) -> (String, String) {
    (
        certificate(domain),
        format!("/etc/ssl/private/{domain}.key"),
    )
}
