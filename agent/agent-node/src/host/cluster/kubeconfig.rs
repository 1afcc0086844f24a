//! Reads k3s's kubeconfig. It has the cluster's administrator key, so no error quotes it.

use std::path::Path;

use kube::config::{Kubeconfig, KubeconfigError};

#[derive(Debug, thiserror::Error)]
pub(in crate::host) enum ReadError {
    #[error(
        "the kubeconfig is invalid{}; restart k3s, which writes it again",
        .line.map(|it| format!(" at line {it}")).unwrap_or_default()
    )]
    Invalid { line: Option<u64> },
    #[error(transparent)]
    Unreadable(KubeconfigError),
}

pub(in crate::host) fn read(path: &Path) -> Result<Kubeconfig, ReadError> {
    Kubeconfig::read_from(path).map_err(|error| match error {
        KubeconfigError::Parse(error) => ReadError::Invalid {
            line: error.location().map(|at| at.line()),
        },
        error => ReadError::Unreadable(error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_line_without_quoting_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in [
            "users:\n- user:\n    client-key-data: canary\n   damaged: [\n",
            "users:\n- name: default\n  # canary\n  user: canary\n",
        ] {
            std::fs::write(&file, text).unwrap();
            let error = read(file.path()).unwrap_err();
            let shown = format!("{error} {error:?}");
            assert!(shown.contains("invalid at line 4;"), "{shown}");
            assert!(!shown.contains("canary"), "{shown}");
        }
    }
}
