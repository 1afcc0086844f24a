//! Serves the agent binaries that releases name.

use std::net::IpAddr;
use std::sync::Arc;

use mock_portal::RunningServer;
use mock_portal::internal::node_services::Files;
use mock_portal::serve::BindError;
use protocol::hash::Sha256Hex;
use protocol::id::{AgentVersion, Arch, ReleaseVersion};
use protocol::pbx::release::{AgentArtifact, Manifest};

use super::command::Build;

pub(crate) struct Downloads {
    build: Arc<Build>,
    files: Files,
    url: String,
}

impl Downloads {
    pub(crate) fn serve(
        portal: &mut RunningServer,
        ip: IpAddr,
        build: Arc<Build>,
    ) -> Result<Self, BindError> {
        let files = Files::default();
        let url = portal.serve_router(ip, files.router(), true)?;
        Ok(Self { build, files, url })
    }

    /// Points a manifest to this server. If the user gave no binary of its version, the download does not match its hash.
    pub(crate) fn attach(&self, manifest: &mut Manifest) {
        let (content, sha256) = match self.build.updates.get(&manifest.agent.version) {
            Some(binary) => (Arc::clone(binary), Sha256Hex::of(binary)),
            None => (Arc::from(&b"not a binary"[..]), Sha256Hex::of(b"")),
        };
        let path = path(&manifest.version);
        let artifact = |&arch| AgentArtifact {
            arch,
            url: format!("{}{path}", self.url),
            sha256,
            size: content.len() as u64,
        };
        manifest.agent.artifacts = Arch::ALL.iter().map(artifact).collect();
        self.files.add(path, content);
    }

    /// Publishes the portal's initial release again with downloads from this server, and for an agent of another `version`.
    pub(crate) fn publish_first_release(
        &self,
        portal: &RunningServer,
        version: Option<&AgentVersion>,
    ) -> Result<(), String> {
        let mut manifest = portal_core::first_release();
        if let Some(version) = version {
            manifest.agent.version = version.clone();
        }
        self.attach(&mut manifest);
        let payload = serde_json::to_vec(&manifest).map_err(|it| it.to_string())?;
        let published = portal.control().publish_release(&payload);
        published.map(drop).map_err(|it| it.to_string())
    }

    pub(crate) fn was_requested(&self, release: &ReleaseVersion) -> bool {
        self.files.downloads(&path(release)) > 0
    }
}

fn path(release: &ReleaseVersion) -> String {
    format!("/{release}/pbx-agent")
}
