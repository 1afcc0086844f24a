//! Builds the bundle of `diag.collect`, a gzipped tar of at most 128 KiB (OP-11).
//!
//! [`Section`] is an allowlist of the content, so a host cannot add secret files or the environment
//! by mistake. Logs come from other programs, so lines that may contain a secret are redacted too.
//! If the bundle is too large, the oldest lines of the longest sections are dropped first, and the
//! result is marked as truncated.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use protocol::limits::DIAGNOSTICS_BYTES_MAX;
use protocol::mutant;
use protocol::pbx::operation::{Bundle, DiagCollectResult};

use crate::machine::LogLine;

/// A permitted part of a bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Section {
    /// The versions of agent, k3s, kernel and image.
    Versions,
    /// The states of the k3s and agent units.
    Units,
    /// The last lines of k3s's log.
    K3sLog,
    /// The last lines of the agent's log.
    AgentLog,
}

impl Section {
    pub const ALL: [Self; 4] = [Self::Versions, Self::Units, Self::K3sLog, Self::AgentLog];

    /// The section's file name in the bundle.
    pub fn file(self) -> &'static str {
        match self {
            Self::Versions => "versions.txt",
            Self::Units => "units.txt",
            Self::K3sLog => "k3s.log",
            Self::AgentLog => "agent.log",
        }
    }
}

/// The maximum number of lines per section. The last lines are kept.
pub const SECTION_LINES_MAX: usize = 2_000;

/// The replacement for a redacted line.
const REDACTED: &str = "[a line that may hold a secret was left out]";

/// Builds a bundle from the lines that the host collected.
pub fn bundle(collected: impl IntoIterator<Item = (Section, Vec<LogLine>)>) -> DiagCollectResult {
    let redact = |lines: Vec<LogLine>| lines.into_iter().map(without_secret).collect();
    let sections = collected.into_iter().map(|(it, lines)| (it, redact(lines)));
    bundle_redacted(sections.collect())
}

/// Like [`bundle`], for lines that the host has redacted with its knowledge of the secrets.
pub fn bundle_redacted(mut sections: Vec<(Section, Vec<String>)>) -> DiagCollectResult {
    let mut truncated = false;
    for (_, lines) in &mut sections {
        let surplus = lines.len().saturating_sub(SECTION_LINES_MAX);
        truncated |= surplus > 0;
        lines.drain(..surplus);
    }
    loop {
        if let Ok(bundle) = Bundle::new(gzip(&archive(&sections))) {
            return DiagCollectResult { bundle, truncated };
        }
        truncated = true;
        let longest = sections.iter_mut().max_by_key(|(_, lines)| lines.len());
        let Some((_, lines)) = longest else {
            unreachable!("an empty bundle is smaller than {DIAGNOSTICS_BYTES_MAX} bytes");
        };
        lines.drain(..lines.len().div_ceil(4));
    }
}

/// Returns the line, or a placeholder if it may contain a secret.
pub fn without_secret(line: LogLine) -> String {
    // k3s tokens begin with `K10`, a hash and two colons.
    let is_k3s_token = line.as_str().contains("K10") && line.as_str().contains("::");
    let has_keyword = redaction::has_secret_word(line.as_str());
    if (is_k3s_token || has_keyword) && !mutant!("collects-secrets") {
        REDACTED.to_owned()
    } else {
        line.into_string()
    }
}

/// Builds a POSIX ustar archive of regular files with mode 0600 and a zero timestamp.
fn archive(sections: &[(Section, Vec<String>)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (section, lines) in sections {
        let content = lines.join("\n") + "\n";
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(content.len() as u64);
        builder
            .append_data(&mut header, section.file(), content.as_bytes())
            .expect("a section has a short name, and memory takes every write");
    }
    builder
        .into_inner()
        .expect("writing into memory does not fail")
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let compressed = encoder.write_all(bytes).and_then(|()| encoder.finish());
    compressed.expect("writing into memory does not fail")
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    fn decompress(result: &DiagCollectResult) -> String {
        let mut text = Vec::new();
        let mut decoder = flate2::read::GzDecoder::new(result.bundle.as_bytes());
        decoder.read_to_end(&mut text).unwrap();
        String::from_utf8(text).unwrap()
    }

    // rule OP-11: only allowlisted sections, and no line that looks like a secret.
    #[test]
    fn op_11_bundle_has_all_sections_and_no_secrets() {
        let harmless = "level=info msg=\"Starting k3s v1.34.1+k3s1\"";
        let lines = [
            harmless,
            "K10c0ffee::server:canary-1",
            "K3S_TOKEN=canary-2",
            "Authorization: Basic canary-3",
            "aws_secret_access_key = canary-4",
            "-----BEGIN PRIVATE KEY----- canary-5",
        ];
        let lines: Vec<LogLine> = lines.into_iter().map(LogLine::from).collect();
        let result = bundle(Section::ALL.map(|section| (section, lines.clone())));
        let text = decompress(&result);
        assert!(!text.contains("canary"), "{text}");
        for section in Section::ALL {
            assert!(text.contains(section.file()));
        }
        assert_eq!(text.matches(harmless).count(), 4);
        assert_eq!(text.matches(REDACTED).count(), 20);
        assert!(!result.truncated);
    }

    #[test]
    fn op_11_oversized_bundle_drops_oldest_lines() {
        // Random data, which gzip cannot compress away.
        let noise = |index: u64| {
            let draw = |n: u64| crate::seed::Seed(index * 64 + n).stream().draw();
            let line: String = (0..60).map(|n| format!("{:016x}", draw(n))).collect();
            LogLine::new(format!("{index} {line}"))
        };
        let lines: Vec<LogLine> = (0..600).map(noise).collect();
        let result = bundle([
            (Section::Versions, vec![LogLine::from("k3s v1.34.1+k3s1")]),
            (Section::K3sLog, lines),
        ]);
        assert!(result.truncated);
        let size = result.bundle.as_bytes().len();
        assert!(
            (64 * 1024..=DIAGNOSTICS_BYTES_MAX).contains(&size),
            "{size}"
        );
        let text = decompress(&result);
        assert!(text.contains("\n599 ") && !text.contains("\n0 "));
        assert!(text.contains("k3s v1.34.1+k3s1"));
    }

    #[test]
    fn archive_has_a_private_file_for_each_section() {
        let bytes = archive(&[(Section::Units, vec!["k3s.service active".to_owned()])]);
        let mut archive = tar::Archive::new(bytes.as_slice());
        let mut entries = archive.entries().unwrap();
        let mut entry = entries.next().unwrap().unwrap();
        assert_eq!(&*entry.path_bytes(), b"units.txt");
        assert_eq!(entry.header().mode().unwrap(), 0o600);
        let mut content = String::new();
        entry.read_to_string(&mut content).unwrap();
        assert_eq!(content, "k3s.service active\n");
        assert!(entries.next().is_none());
    }
}
