//! Reads the operator's CA certificates, which `AGENT_CA_FILE` names.

use std::io;

use agent_core::checkin::{CaFile, CaFileError};
use agent_drive::files::Root;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::read_regular_file;
use crate::pem::certificate_pem;

#[derive(Debug, thiserror::Error)]
enum Defect {
    #[error(transparent)]
    Unreadable(#[from] io::Error),
    #[error("it has no certificate in PEM format")]
    NoCertificate,
    #[error("its certificate number {0} is damaged")]
    Damaged(usize),
}

pub(super) fn read(root: &Root, path: &str) -> Result<CaFile, CaFileError> {
    let content = read_regular_file(&root.path(path)).map_err(Defect::from);
    let path = path.to_owned();
    match content.and_then(|content| certificates(&content)) {
        Ok(pem) => Ok(CaFile { path, pem }),
        Err(defect) => Err(CaFileError {
            path,
            reason: defect.to_string(),
        }),
    }
}

/// The certificates in a PEM file, without its other content.
fn certificates(content: &[u8]) -> Result<String, Defect> {
    let content = content.strip_prefix(b"\xef\xbb\xbf").unwrap_or(content);
    let mut pem = String::new();
    for (number, certificate) in (1..).zip(CertificateDer::pem_slice_iter(content)) {
        let certificate = certificate
            .ok()
            .filter(|it| webpki::anchor_from_trusted_cert(it).is_ok())
            .ok_or(Defect::Damaged(number))?;
        pem.push_str(&certificate_pem(&certificate));
    }
    if pem.is_empty() {
        return Err(Defect::NoCertificate);
    }
    Ok(pem)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn file_gives_all_of_its_certificates_or_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let root = Root::new(directory.path());
        let read_text = |text: &str| {
            fs::write(root.path("/ca.pem"), text).unwrap();
            read(&root, "/ca.pem")
        };
        let pair = rcgen::generate_simple_self_signed(["ca.example".to_owned()]).unwrap();
        let (certificate, key) = (pair.cert.pem(), pair.signing_key.serialize_pem());

        let mixed = format!("\u{feff}{certificate}# ours\n{key}{certificate}");
        let file = read_text(&mixed.replace('\n', "\r\n")).unwrap();
        assert_eq!(file.pem, certificate.repeat(2));

        let not_der = "-----BEGIN CERTIFICATE-----\nYWJj\n-----END CERTIFICATE-----\n";
        for (text, reason) in [
            (String::new(), "no certificate"),
            (key, "no certificate"),
            (certificate[..100].to_owned(), "number 1 is damaged"),
            (certificate + not_der, "number 2 is damaged"),
        ] {
            let error = read_text(&text).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
        let error = read(&root, "/missing.pem").unwrap_err().to_string();
        assert!(error.contains("/missing.pem (AGENT_CA_FILE)"), "{error}");
    }
}
