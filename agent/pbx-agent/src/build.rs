//! Values that are fixed at compile time: the version and the trusted release keys (UPD-4).
//!
//! With the `lab` feature, the environment can override both and set a time scale, so that one
//! build serves every test.

use std::borrow::Cow;

use agent_core::limits::Limits;
use anyhow::Context as _;
use protocol::id::{AgentVersion, Arch};
use protocol::sign::{SigningPublicKey, VerifyingKey};
use protocol::verified::ReleaseKeys;
use serde_json::json;

/// One or two comma-separated Ed25519 public keys in base64.
fn keys() -> Option<Cow<'static, str>> {
    build_setting("PBX_RELEASE_KEYS", option_env!("PBX_RELEASE_KEYS"))
}

#[cfg(not(feature = "lab"))]
fn build_setting(_: &str, compiled: Option<&'static str>) -> Option<Cow<'static, str>> {
    compiled.map(Cow::Borrowed)
}

#[cfg(feature = "lab")]
#[expect(
    clippy::disallowed_methods,
    reason = "these variables are read only in test builds"
)]
fn build_setting(name: &str, compiled: Option<&'static str>) -> Option<Cow<'static, str>> {
    let from_env = std::env::var(name).ok().map(Cow::Owned);
    from_env.or(compiled.map(Cow::Borrowed))
}

/// Activates the defect named by `PBX_AGENT_MUTANT`.
#[cfg(all(feature = "lab", debug_assertions))]
pub(crate) fn choose_mutant() {
    if let Some(name) = build_setting("PBX_AGENT_MUTANT", None) {
        protocol::mutant::choose(name.into_owned());
    }
}

/// The target architecture.
pub(crate) const ARCH: Arch = if cfg!(target_arch = "aarch64") {
    Arch::Arm64
} else {
    Arch::Amd64
};

/// The version of this binary.
pub(crate) fn version() -> AgentVersion {
    // A release build sets the version of its release.
    let version = build_setting("PBX_AGENT_VERSION", option_env!("PBX_AGENT_VERSION"));
    let version = version.unwrap_or(Cow::Borrowed(env!("CARGO_PKG_VERSION")));
    version
        .parse()
        .expect("a unit test checks that the version parses")
}

fn public_keys() -> anyhow::Result<Vec<SigningPublicKey>> {
    let keys = keys().unwrap_or_default();
    let texts = keys.split(',').map(str::trim);
    let texts = texts.filter(|text| !text.is_empty());
    let key = |text: &str| {
        text.parse::<SigningPublicKey>()
            .with_context(|| format!("built with an invalid PBX_RELEASE_KEYS={text}"))
    };
    texts.map(key).collect()
}

/// The built-in release keys: none, one or two.
pub(crate) fn release_keys() -> anyhow::Result<ReleaseKeys> {
    let keys: Result<Vec<VerifyingKey>, _> =
        public_keys()?.iter().map(VerifyingKey::parse).collect();
    let keys = keys.context("PBX_RELEASE_KEYS")?;
    ReleaseKeys::new(keys).context("PBX_RELEASE_KEYS")
}

/// The agent's intervals and timeouts.
pub(crate) fn limits() -> Limits {
    #[cfg(feature = "lab")]
    if let Some(time_scale) = build_setting("PBX_AGENT_TEMPO", None) {
        let time_scale = time_scale.parse().expect("PBX_AGENT_TEMPO is a number");
        return Limits::REAL.scaled(time_scale);
    }
    Limits::REAL
}

fn key_ids() -> anyhow::Result<Vec<String>> {
    Ok(release_keys()?.ids().map(|id| id.to_string()).collect())
}

/// The output of `version --json`.
pub(crate) fn version_json() -> anyhow::Result<serde_json::Value> {
    Ok(json!({
        "version": version(),
        "build": env!("BUILD_ID"),
        "commit": option_env!("BUILD_COMMIT"),
        "release_keys": key_ids()?,
    }))
}

/// The output of `version`.
pub(crate) fn version_text() -> anyhow::Result<String> {
    let keys = key_ids()?;
    let keys = if keys.is_empty() {
        "none; this build rejects every release, and never updates itself or the node".to_owned()
    } else {
        keys.join(", ")
    };
    // A self-update reads the version from the second word, and the keys from their line.
    let version = version();
    let details = env!("BUILD_DETAILS");
    Ok(format!(
        "pbx-agent {version}\nrelease keys: {keys}\n{details}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    // rules CMD-4, UPD-4
    #[test]
    fn cmd_4_version_reports_missing_release_keys() {
        let text = version_text().unwrap();
        assert!(text.starts_with(&format!("pbx-agent {}\n", version())));
        assert_eq!(text.contains("release keys: none"), keys().is_none());
        let as_json = version_json().unwrap();
        assert_eq!(as_json["version"], version().as_str());
        assert!(text.contains(&format!("\nbuild {}", as_json["build"].as_str().unwrap())));
        let ids = as_json["release_keys"].as_array().unwrap();
        assert_eq!(ids.is_empty(), keys().is_none());
        release_keys().unwrap();
    }
}
