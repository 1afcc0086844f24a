//! `pbx-release verify`: reports the parts of a release that an agent would reject.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use agent_core::pbx::release::{PROGRAM_BYTES_MAX, check_uki};
use agent_core::pbx::release_review::{Finding, Rollout, accepts_binary, review};
use anyhow::{Context as _, Result, ensure};
use percent_encoding::percent_decode_str;
use protocol::dialect::{Dialect, Message};
use protocol::hash::Sha256Hex;
use protocol::id::{AddonName, AgentVersion, Arch, ClusterId, ReleaseVersion};
use protocol::pbx::release::{AgentArtifact, ImageArtifact, Manifest};
use protocol::pbx::sync::AddonSpec;
use protocol::seal::Sealed;
use protocol::sign::VerifyingKey;
use protocol::text::printable;
use protocol::verified::{ReleaseKeys, SignedManifest};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use crate::artifact::{Artifact, parse_url};
use crate::wire::{self, DialectOption};
use crate::{input, keys};

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The signed manifest.
    file: PathBuf,
    /// The one or two keys that the running agents trust, each in base64 or as a PEM or DER file.
    #[arg(
        long,
        visible_alias = "release-key",
        value_name = "KEY[,KEY]",
        required = true,
        value_delimiter = ','
    )]
    key: Vec<PathBuf>,
    /// Directory with the binaries and images, to check them too. Repeatable.
    #[arg(long, value_name = "DIR")]
    files: Vec<PathBuf>,
    /// A cluster's desired state in JSON. Its versions must match, and add-ons are rendered with
    /// its options.
    #[arg(long, value_name = "FILE")]
    document: Option<PathBuf>,
    /// The highest rollback floor that the agents have accepted.
    #[arg(long, value_name = "N", default_value_t = 0)]
    floor: u64,
    /// Architectures that the release must cover: amd64, arm64.
    #[arg(long, value_name = "ARCH[,ARCH]", value_delimiter = ',')]
    arch: Vec<Arch>,
    /// The cluster ID for the templates.
    #[arg(long, value_name = "ID", default_value = "example")]
    cluster: ClusterId,
    #[command(flatten)]
    dialect: DialectOption,
}

/// The fields of a desired state that refer to its release.
#[derive(Debug, Deserialize)]
struct Document {
    release: ReleaseVersion,
    agent_version: AgentVersion,
    #[serde(default)]
    addons: Vec<Addon>,
}

#[derive(Debug, Deserialize)]
struct Addon {
    name: AddonName,
    enabled: bool,
    #[serde(default)]
    options: Map<String, Value>,
    #[serde(default)]
    secret_options: BTreeMap<String, IgnoredAny>,
}

impl Addon {
    fn spec(&self) -> AddonSpec {
        // Templates receive only the names of secrets.
        let empty = |name: &String| (name.clone(), Sealed::from_bytes([]));
        AddonSpec {
            name: self.name.clone(),
            enabled: self.enabled,
            options: self.options.clone(),
            secret_options: self.secret_options.keys().map(empty).collect(),
        }
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let findings = check(options)?;
    for finding in &findings {
        let (label, message) = match finding {
            Finding::Passed(message) => ("ok", message),
            Finding::Warning(message) => ("warning", message),
            Finding::Rejected(message) => ("REJECTED", message),
        };
        crate::print(format!("{label:<9}{}\n", printable(message)).as_bytes())?;
    }
    let is_rejected = findings.iter().any(|it| matches!(it, Finding::Rejected(_)));
    ensure!(
        !is_rejected,
        "an agent would reject this release, or a part of it"
    );
    Ok(())
}

fn check(options: &Options) -> Result<Vec<Finding>> {
    let dialect = options.dialect.read()?;
    let trusted: Vec<_> = options
        .key
        .iter()
        .map(|it| keys::read_public(it))
        .collect::<Result<_>>()?;
    let (signed, manifest) = read_release(&options.file, &dialect)?;
    let read_document =
        |path| input::text(path, |text| Ok(protocol::json::parse(text.as_bytes())?));
    let document: Option<Document> = options.document.as_deref().map(read_document).transpose()?;
    let document = document.as_ref();

    let release = document.map_or(&manifest.version, |it| &it.release);
    let agent_keys = ReleaseKeys::new(trusted)?.with_dialect(&dialect);
    if let Err(rejected) = agent_keys.verify(&signed, release) {
        return Ok(vec![Finding::Rejected(rejected.to_string())]);
    }
    let ids = agent_keys.signer_ids(&signed);
    let ids: Vec<_> = ids.iter().map(ToString::to_string).collect();
    let mut findings = vec![Finding::Passed(format!(
        "release {release} with agent {} and floor {}, signed by {}",
        manifest.agent.version,
        manifest.floor,
        ids.join(", ")
    ))];

    let mut record = |subject: String, result: Result<Option<PathBuf>>| {
        findings.push(match result {
            Ok(Some(path)) => Finding::Passed(format!("{subject}: {}", path.display())),
            Ok(None) => Finding::Warning(format!("{subject}: not checked without --files")),
            Err(error) => Finding::Rejected(format!("{subject}: {error:#}")),
        });
    };
    let is_accepted = |key: VerifyingKey| {
        ReleaseKeys::new([key]).is_ok_and(|keys| {
            accepts_binary(&agent_keys, &keys.with_dialect(&dialect), release, &signed)
        })
    };
    for binary in &manifest.agent.artifacts {
        let result = with_file(options, &binary.url, |path| {
            check_binary(path, binary, is_accepted)
        });
        record(format!("agent for {}", binary.arch), result);
    }
    for image in &manifest.image.artifacts {
        let result = with_file(options, &image.url, |path| check_image(path, image));
        record(format!("image for {}", image.arch), result);
    }

    let addons: Option<Vec<_>> = document.map(|it| it.addons.iter().map(Addon::spec).collect());
    let rollout = Rollout {
        cluster: &options.cluster,
        floor: options.floor,
        archs: &options.arch,
        agent_version: document.map(|it| &it.agent_version),
        addons: addons.as_deref(),
    };
    findings.extend(review(&manifest, rollout));
    Ok(findings)
}

/// Returns the envelope and its unverified payload.
fn read_release(path: &Path, dialect: &Dialect) -> Result<(SignedManifest, Manifest)> {
    input::text(path, |text| {
        wire::check_envelope_size(text.len())?;
        let signed: SignedManifest =
            wire::decode(dialect, Message::ManifestResponse, text.as_bytes())
                .context("expected the output of `pbx-release sign`")?;
        let manifest = wire::decode(dialect, Message::Manifest, &signed.payload)
            .context("the payload is not a manifest")?;
        Ok((signed, manifest))
    })
}

/// Checks the local copy of a download and returns its path, or `None` without `--files`.
fn with_file(
    options: &Options,
    url: &str,
    check: impl FnOnce(&Path) -> Result<()>,
) -> Result<Option<PathBuf>> {
    let url = parse_url(url)?;
    if options.files.is_empty() {
        return Ok(None);
    }
    let url_path = percent_decode_str(url.path()).decode_utf8_lossy();
    let name = url_path.rsplit('/').next().unwrap_or_default();
    let path = options
        .files
        .iter()
        .map(|it| it.join(name))
        .find(|it| it.exists());
    let path = path.with_context(|| format!("no directory of --files has {name}"))?;
    check(&path)?;
    Ok(Some(path))
}

fn read_matching(path: &Path, size: u64, sha256: Sha256Hex) -> Result<Artifact> {
    let file = Artifact::read(path)?;
    ensure!(
        file.size == size,
        "it has {} bytes, but the manifest lists {size}",
        file.size
    );
    ensure!(
        file.sha256 == sha256,
        "its hash is {}, but the manifest lists {sha256}",
        file.sha256
    );
    Ok(file)
}

/// An agent runs the new binary to list its keys. This searches for the text of `PBX_RELEASE_KEYS`
/// instead, which works for every architecture and runs nothing on a machine that has the private
/// key.
fn check_binary(
    path: &Path,
    binary: &AgentArtifact,
    is_accepted: impl Fn(VerifyingKey) -> bool,
) -> Result<()> {
    ensure!(binary.size <= PROGRAM_BYTES_MAX, "it is too large to check");
    let file = read_matching(path, binary.size, binary.sha256)?;
    ensure!(
        file.is_executable_on(binary.arch),
        "it is not an executable for that architecture"
    );
    let content = std::fs::read(path)?;
    ensure!(
        keys_in(&content).any(is_accepted),
        "it trusts none of the keys that signed this release; build it with one in PBX_RELEASE_KEYS"
    );
    Ok(())
}

/// Every text in a binary that is a public key in base64.
fn keys_in(content: &[u8]) -> impl Iterator<Item = VerifyingKey> {
    const KEY_CHARS: usize = 44;
    memchr::memchr_iter(b'=', content).filter_map(|end| {
        let text = content.get((end + 1).checked_sub(KEY_CHARS)?..=end)?;
        VerifyingKey::parse(&str::from_utf8(text).ok()?.parse().ok()?).ok()
    })
}

fn check_image(path: &Path, image: &ImageArtifact) -> Result<()> {
    let file = read_matching(path, image.size, image.sha256)?;
    check_uki(&file.headers, file.size, image.arch)?;
    ensure!(
        image.image_sha256 == file.sha256,
        "image_sha256 differs from the file's hash, which a node reports"
    );
    Ok(())
}
