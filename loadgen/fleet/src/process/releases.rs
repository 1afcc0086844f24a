//! Serves the agent binaries that releases name.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use mock_portal::RunningServer;
use mock_portal::node_services::Files;
use mock_portal::serve::BindError;
use mock_portal::tap::ServiceTap;
use protocol::hash::Sha256Hex;
use protocol::id::{AgentVersion, Arch, KeyId, ReleaseVersion};
use protocol::pbx::release::{AgentArtifact, Manifest};
use scenario::timeline::Defect;

use super::command::Build;

pub struct Downloads {
    build: Arc<Build>,
    files: Files,
    url: String,
    key: KeyId,
    pub tap: ServiceTap,
    pub defects: BTreeMap<ReleaseVersion, Defect>,
}

impl Downloads {
    pub fn serve(
        portal: &mut RunningServer,
        ip: IpAddr,
        build: Arc<Build>,
    ) -> Result<Self, BindError> {
        let files = Files::default();
        let tap = ServiceTap::default();
        let url = portal.serve_router(ip, tap.wrap(files.router()), true)?;
        Ok(Self {
            build,
            files,
            url,
            tap,
            key: portal.release_keys[0].public.key_id(),
            defects: BTreeMap::new(),
        })
    }

    /// Points a manifest to this server. If the user gave no binary of its version, the download
    /// does not match its hash.
    pub fn attach(&self, manifest: &mut Manifest) {
        let (content, sha256) = match &self.binary(manifest) {
            Some(binary) => (Arc::clone(binary), Sha256Hex::of(binary)),
            None => (
                Arc::from(&b"not a binary"[..]),
                Sha256Hex::of(b"another file"),
            ),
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

    /// A script stands in for a defective binary.
    fn binary(&self, manifest: &Manifest) -> Option<Arc<[u8]>> {
        let version = &manifest.agent.version;
        let key = &self.key;
        let identify = format!(
            r#"[ "$1" != version ] || exec printf 'pbx-agent {version}\nrelease keys: {key}\n'"#
        );
        let script = match self.defects.get(&manifest.version) {
            None => return self.build.updates.get(version).cloned(),
            Some(Defect::OtherHash) => return None,
            Some(Defect::DoesNotRun) => "exit 126".to_owned(),
            Some(Defect::DiesAtStart) => format!("{identify}\nexit 1"),
            // `pbx-agent` does not install a binary whose `check` hangs (UPD-9).
            Some(Defect::NeverSyncs) => format!(
                "{identify}\ncase \" $* \" in *' check '*) exit 0 ;; esac\nwhile sleep 3600; do :; done"
            ),
        };
        Some(format!("#!/bin/sh\n{script}\n").as_bytes().into())
    }

    /// Publishes the portal's initial release again with downloads from this server, and for an
    /// agent of another `version`.
    pub fn publish_first_release(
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

    /// The downloads of all releases so far.
    pub fn count(&self) -> u64 {
        self.files.all_downloads()
    }

    pub fn was_requested(&self, release: &ReleaseVersion) -> bool {
        self.files.downloads(&path(release)) > 0
    }
}

fn path(release: &ReleaseVersion) -> String {
    format!("/{release}/pbx-agent")
}
