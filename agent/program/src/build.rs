//! What is fixed when the program is built: its version, and the release keys that it believes (UPD-4). Nothing changes them
//! afterwards.
//!
//! A lab's program (feature `lab`) is told both when it starts, and its tempo besides, so that one build serves every test.

use std::borrow::Cow;

use agent_core::limits::Limits;
use anyhow::Context as _;
use protocol::id::{AgentVersion, Arch};
use protocol::sign::{SigningPublicKey, VerifyingKey};
use protocol::verified::ReleaseKeys;
use serde_json::json;

/// One or two Ed25519 public keys in base64, with a comma between them.
fn keys() -> Option<Cow<'static, str>> {
    fixed("PBX_RELEASE_KEYS", option_env!("PBX_RELEASE_KEYS"))
}

#[cfg(not(feature = "lab"))]
fn fixed(_: &str, built: Option<&'static str>) -> Option<Cow<'static, str>> {
    built.map(Cow::Borrowed)
}

#[cfg(feature = "lab")]
#[expect(clippy::disallowed_methods, reason = "knobs of a lab's program only")]
fn fixed(name: &str, built: Option<&'static str>) -> Option<Cow<'static, str>> {
    let told = std::env::var(name).ok().map(Cow::Owned);
    told.or(built.map(Cow::Borrowed))
}

/// What the program runs on.
pub(crate) const ARCH: Arch = match cfg!(target_arch = "aarch64") {
    true => Arch::Arm64,
    false => Arch::Amd64,
};

/// The running program's version.
pub(crate) fn version() -> AgentVersion {
    // The version of the release that it is of.
    let version = fixed("PBX_AGENT_VERSION", option_env!("PBX_AGENT_VERSION"));
    let version = version.unwrap_or(Cow::Borrowed(env!("CARGO_PKG_VERSION")));
    version.parse().expect("a test reads it as a version")
}

fn public_keys() -> anyhow::Result<Vec<SigningPublicKey>> {
    let keys = keys().unwrap_or_default();
    let texts = keys.split(',').map(str::trim);
    let texts = texts.filter(|text| !text.is_empty());
    let key = |text: &str| {
        (text.parse::<SigningPublicKey>())
            .with_context(|| format!("built with an invalid PBX_RELEASE_KEYS={text}"))
    };
    texts.map(key).collect()
}

/// The release keys built in: none, one or two.
pub(crate) fn release_keys() -> anyhow::Result<ReleaseKeys> {
    let keys: Result<Vec<VerifyingKey>, _> =
        public_keys()?.iter().map(VerifyingKey::parse).collect();
    let keys = keys.context("PBX_RELEASE_KEYS")?;
    ReleaseKeys::new(keys).context("PBX_RELEASE_KEYS")
}

/// How long the agent waits for what.
pub(crate) fn limits() -> Limits {
    #[cfg(feature = "lab")]
    if let Some(tempo) = fixed("PBX_AGENT_TEMPO", None) {
        let tempo = tempo.parse().expect("PBX_AGENT_TEMPO is a number");
        return Limits::REAL.scaled(tempo);
    }
    Limits::REAL
}

fn key_ids() -> anyhow::Result<Vec<String>> {
    let keys = public_keys()?;
    Ok(keys.iter().map(|key| key.key_id().to_string()).collect())
}

/// What `version --json` says.
pub(crate) fn told_as_json() -> anyhow::Result<serde_json::Value> {
    Ok(json!({"version": version(), "release_keys": key_ids()?}))
}

/// What `version` says.
pub(crate) fn told() -> anyhow::Result<String> {
    let keys = key_ids()?;
    let keys = match keys.is_empty() {
        true => "none; this build rejects every release, and never updates itself or the node"
            .to_owned(),
        false => keys.join(", "),
    };
    Ok(format!("pbx-agent {}\nrelease keys: {keys}", version()))
}

#[cfg(test)]
mod tests {
    use super::*;

    // rules CMD-4, UPD-4
    #[test]
    fn cmd_4_a_program_without_release_keys_says_so() {
        let told = told().unwrap();
        assert!(told.starts_with(&format!("pbx-agent {}\n", version())));
        assert_eq!(told.contains("release keys: none"), keys().is_none());
        let as_json = told_as_json().unwrap();
        assert_eq!(as_json["version"], version().as_str());
        let ids = as_json["release_keys"].as_array().unwrap();
        assert_eq!(ids.is_empty(), keys().is_none());
        release_keys().unwrap();
    }
}
