//! The files of the TLS certificates that nginx and the mail services use.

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

/// The key followed by the certificates, without the other PEM blocks of either file. Postfix needs
/// this order, and disables TLS otherwise.
pub(super) fn postfix_chain(certificate: &str, key: &str) -> String {
    let key = pem_blocks(key, "PRIVATE KEY-----").take(1);
    key.chain(pem_blocks(certificate, "CERTIFICATE-----"))
        .collect()
}

/// Each block whose last line ends with `suffix`, with a final line break.
fn pem_blocks<'a>(text: &'a str, suffix: &'a str) -> impl Iterator<Item = String> {
    text.split("-----BEGIN ").filter_map(move |block| {
        let (body, rest) = block.split_once("-----END ")?;
        let end = rest.lines().next()?.trim_end();
        end.ends_with(suffix)
            .then(|| format!("-----BEGIN {body}-----END {end}\n"))
    })
}
