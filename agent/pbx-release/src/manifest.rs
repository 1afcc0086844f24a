//! `pbx-release manifest`: describes agent binaries, images and add-ons.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use agent_core::pbx::release::{UkiDefect, boot_entry, check_uki};
use anyhow::{Context as _, Result, bail, ensure};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use protocol::dialect::Message;
use protocol::id::{AddonName, AgentVersion, Arch, ReleaseVersion};
use protocol::pbx::release::{
    AddonTemplate, AgentArtifact, AgentRelease, DeploymentRef, HealthCheck, ImageArtifact,
    ImageRelease, Manifest, TemplateEngine,
};
use protocol::time::Timestamp;
use serde::Deserialize;
use url::Url;

use crate::artifact::{Artifact, parse_url};
use crate::input;
use crate::wire::DialectOption;

const TEMPLATE_FILE: &str = "template.yaml";
const SETTINGS_FILE: &str = "addon.toml";
/// Everything but the unreserved characters of RFC 3986. Servers differ about the others: S3 reads
/// `+` as a space.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The release's version, such as 2027.1.1.
    release: ReleaseVersion,
    /// Rollback floor. An agent that has accepted this release rejects all releases with a lower
    /// one.
    #[arg(long, value_name = "N")]
    floor: u64,
    /// URL of the directory from which agents download the binaries and images, by their file
    /// names.
    #[arg(long, value_name = "URL", value_parser = parse_url)]
    base_url: Url,
    /// Output directory of `cargo xtask dist`, with the files pbx-agent-VERSION-linux-ARCH.
    #[arg(long, value_name = "DIR", default_value = "target/dist")]
    dist: PathBuf,
    /// The agent's version [default: the only one in --dist].
    #[arg(long, value_name = "VERSION")]
    agent_version: Option<AgentVersion>,
    /// Unified kernel image. Repeat it for each architecture.
    #[arg(long, value_name = "FILE", requires = "k3s_version")]
    image: Vec<PathBuf>,
    /// The k3s version in the images, such as v1.34.1+k3s1.
    #[arg(long, value_name = "VERSION")]
    k3s_version: Option<String>,
    /// Directory that is named after an add-on, with template.yaml and an optional addon.toml.
    /// Repeatable.
    #[arg(long, value_name = "DIR")]
    addon: Vec<PathBuf>,
    /// Creation time in RFC 3339, for a reproducible manifest [default: now].
    #[arg(long, value_name = "TIME")]
    created_at: Option<Timestamp>,
    #[command(flatten)]
    dialect: DialectOption,
}

/// The content of `addon.toml`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AddonSettings {
    requires: Vec<AddonName>,
    conflicts: Vec<AddonName>,
    deployments: Option<Vec<Deployment>>,
}

/// A [`DeploymentRef`] without unknown keys, which agents must tolerate in a manifest.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Deployment {
    namespace: String,
    name: String,
}

impl From<Deployment> for DeploymentRef {
    fn from(Deployment { namespace, name }: Deployment) -> Self {
        Self { namespace, name }
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    #[expect(
        clippy::disallowed_methods,
        reason = "this program is not part of a simulation"
    )]
    let now = Timestamp::from_unix_ms(jiff::Timestamp::now().as_second() * 1000);
    let images = options.image.iter().map(|file| image(options, file));
    let manifest = Manifest {
        version: options.release.clone(),
        created_at: options.created_at.unwrap_or(now),
        floor: options.floor,
        template_engine: TemplateEngine::Minijinja,
        agent: agent(options)?,
        image: ImageRelease {
            k3s_version: options.k3s_version.clone().unwrap_or_default(),
            artifacts: images.collect::<Result<_>>()?,
        },
        addons: options
            .addon
            .iter()
            .map(|it| addon(it))
            .collect::<Result<_>>()?,
    };

    let images = &manifest.image.artifacts;
    ensure_unique(
        "images have the architecture",
        images.iter().map(|it| it.arch.as_str()),
    )?;
    ensure_unique(
        "images have the URL",
        images.iter().map(|it| it.url.as_str()),
    )?;
    ensure_unique(
        "add-ons have the name",
        manifest.addons.iter().map(|it| it.name.as_str()),
    )?;

    let mut bytes = options
        .dialect
        .read()?
        .to_wire(Message::Manifest, serde_json::to_vec_pretty(&manifest)?);
    bytes.push(b'\n');
    crate::print(&bytes)
}

fn ensure_unique<'a>(description: &str, values: impl Iterator<Item = &'a str>) -> Result<()> {
    let mut seen = BTreeSet::new();
    for value in values {
        ensure!(seen.insert(value), "two {description} {value}");
    }
    Ok(())
}

/// An agent binary in the `--dist` directory.
struct Binary {
    path: PathBuf,
    version: AgentVersion,
    arch: Arch,
}

impl Binary {
    /// Returns `None` unless the file is named `pbx-agent-VERSION-linux-ARCH`.
    fn from_name(path: PathBuf) -> Option<Self> {
        let name = file_name(&path).ok()?.strip_prefix("pbx-agent-")?;
        let (version, arch) = name.rsplit_once("-linux-")?;
        Some(Self {
            version: version.parse().ok()?,
            arch: arch.parse().ok()?,
            path,
        })
    }
}

fn agent(options: &Options) -> Result<AgentRelease> {
    let dist = options.dist.display();
    let mut binaries = Vec::new();
    for entry in fs::read_dir(&options.dist).with_context(|| format!("--dist {dist}"))? {
        let Some(binary) = Binary::from_name(entry?.path()) else {
            continue;
        };
        let wanted = options.agent_version.as_ref();
        if wanted.is_none_or(|version| *version == binary.version) {
            binaries.push(binary);
        }
    }
    binaries.sort_by(|one, other| one.path.cmp(&other.path));

    let Some(Binary { version, .. }) = binaries.first() else {
        let version = options
            .agent_version
            .as_ref()
            .map_or("VERSION", AgentVersion::as_str);
        bail!("{dist} has no pbx-agent-{version}-linux-ARCH; run `cargo xtask dist`");
    };

    let mut artifacts = Vec::new();
    for binary in &binaries {
        ensure!(
            binary.version == *version,
            "{dist} has agents {version} and {}; choose one with --agent-version",
            binary.version
        );
        let Artifact { size, sha256, .. } = Artifact::read(&binary.path)?;
        artifacts.push(AgentArtifact {
            arch: binary.arch,
            url: url_of(options, &binary.path)?,
            sha256,
            size,
        });
    }
    Ok(AgentRelease {
        version: version.clone(),
        artifacts,
    })
}

fn image(options: &Options, path: &Path) -> Result<ImageArtifact> {
    let file = Artifact::read(path)?;
    for &arch in Arch::ALL {
        match check_uki(&file.headers, file.size, arch) {
            Err(UkiDefect::Architecture(..)) => continue,
            result => result.with_context(|| {
                format!("{} is not a complete unified kernel image", path.display())
            })?,
        }
        return Ok(ImageArtifact {
            arch,
            url: url_of(options, path)?,
            sha256: file.sha256,
            size: file.size,
            entry: boot_entry(&options.release, arch).parse()?,
            // A node reports the hash of the file that it booted.
            image_sha256: file.sha256,
        });
    }
    bail!("{} is built for neither amd64 nor arm64", path.display())
}

fn addon(directory: &Path) -> Result<AddonTemplate> {
    warn_of_ignored_files(directory);
    let template = input::text(&directory.join(TEMPLATE_FILE), |text| {
        Ok(text.replace("\r\n", "\n"))
    })?;
    let settings = directory.join(SETTINGS_FILE);
    let settings = if settings.is_symlink() || settings.try_exists()? {
        input::toml(&settings)?
    } else {
        AddonSettings::default()
    };
    Ok(AddonTemplate {
        name: file_name(&std::path::absolute(directory)?)?
            .parse()
            .context("rename the add-on's directory")?,
        requires: settings.requires,
        conflicts: settings.conflicts,
        template,
        health: settings.deployments.map(|deployments| HealthCheck {
            deployments: deployments.into_iter().map(Into::into).collect(),
        }),
    })
}

/// Settings in a misnamed file would be missing from the signed release.
fn warn_of_ignored_files(directory: &Path) {
    // A file can have several names, through a link or on a file system that ignores case.
    let identity = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    let used: Vec<_> = [TEMPLATE_FILE, SETTINGS_FILE]
        .iter()
        .filter_map(|name| identity(&directory.join(name)))
        .collect();
    let ignored: BTreeSet<_> = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| !is_documentation_or_hidden(&entry.file_name().to_string_lossy()))
        .map(|entry| entry.path())
        .filter(|path| identity(path).is_none_or(|it| !used.contains(&it)))
        .collect();
    for path in ignored {
        crate::report(&format!(
            "warning: {} is ignored; an add-on's template belongs in {TEMPLATE_FILE}, and its settings in {SETTINGS_FILE}",
            path.display()
        ));
    }
}

fn is_documentation_or_hidden(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_markdown = Path::new(&name).extension().is_some_and(|it| it == "md");
    is_markdown
        || [".", "readme", "license"]
            .iter()
            .any(|it| name.starts_with(it))
}

fn file_name(path: &Path) -> Result<&str> {
    let name = path.file_name().and_then(|it| it.to_str());
    name.with_context(|| format!("{} does not end in a UTF-8 name", path.display()))
}

fn url_of(options: &Options, path: &Path) -> Result<String> {
    let mut url = options.base_url.clone();
    let directory = url.path().strip_suffix('/').unwrap_or(url.path());
    let name = utf8_percent_encode(file_name(path)?, ESCAPED);
    url.set_path(&format!("{directory}/{name}"));
    Ok(url.into())
}
