//! Releases with a runnable agent. The binary of each version is a shell script that starts the
//! real one with that version.

use mock_portal::kubernetes::VERSION;
use protocol::hash::Sha256Hex;
use serde_json::{Value, json};

use crate::boot_image::boot_image;
use crate::lab::Lab;
use crate::machine::image;

const ARCH: &str = if cfg!(target_arch = "aarch64") {
    "arm64"
} else {
    "amd64"
};

const TEMPLATE: &str = "\
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata:
  name: cert-manager
  namespace: kube-system
spec:
  chart: cert-manager{{ options.chrat if options.misspell is defined }}
  version: RELEASE
  targetNamespace: cert-manager
  valuesSecrets:
  - name: {{ secret_name }}
    keys: [values.yaml]
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ secret_name }}
  namespace: kube-system
stringData:
  values.yaml: |-
    {{ secret_options | tojson }}
";

impl Lab {
    /// A script that runs `prelude` and then starts the real binary with this version and time
    /// scale.
    pub(crate) fn agent_script(
        &self,
        real_binary: &str,
        time_scale: &str,
        version: &str,
        prelude: &str,
    ) -> String {
        let key = self.portal.control().release_keys().remove(0).public;
        format!(
            "#!/bin/sh\n{prelude}\
             PBX_AGENT_VERSION={version} PBX_RELEASE_KEYS={key} PBX_AGENT_TEMPO={time_scale} exec {real_binary} \"$@\"\n"
        )
    }

    /// Publishes a release with such a script, and sets the cluster's document to it.
    pub(crate) fn release(
        &self,
        real_binary: &str,
        time_scale: &str,
        release: &str,
        version: &str,
        prelude: &str,
    ) {
        let script = self.agent_script(real_binary, time_scale, version, prelude);
        self.publish(release, version, script, VERSION, &[]);
        self.set_document(release, version);
    }

    /// Publishes a release with an image that has this k3s version, and returns its boot entry.
    pub(crate) fn release_image(&self, release: &str, k3s: &str) -> String {
        let content = boot_image(release);
        let url = self.serve_file(&format!("{release}.efi"), content.clone());
        let image = image(release, &url, &content, ARCH);
        let entry = image["entry"].as_str().unwrap().to_owned();
        self.publish(release, "1.4.0", "no program".to_owned(), k3s, &[image]);
        entry
    }

    pub(crate) fn publish(
        &self,
        release: &str,
        version: &str,
        script: String,
        k3s: &str,
        images: &[Value],
    ) {
        let url = self.serve_file(version, script.clone());
        self.publish_at(release, version, &url, &script, k3s, images);
    }

    /// Publishes a release whose agent is expected at `url`.
    pub(crate) fn publish_at(
        &self,
        release: &str,
        version: &str,
        url: &str,
        script: &str,
        k3s: &str,
        images: &[Value],
    ) {
        let manifest = json!({
            "version": release,
            "created_at": "2026-12-01T00:00:00Z",
            "floor": 13,
            "template_engine": "minijinja",
            "agent": {"version": version, "artifacts": [{
                "arch": ARCH,
                "sha256": Sha256Hex::of(script.as_bytes()),
                "size": script.len(),
                "url": url,
            }]},
            "image": {"k3s_version": k3s, "artifacts": images},
            "addons": [{
                "name": "cert-manager", "requires": [], "conflicts": [], "health": null,
                "template": TEMPLATE.replace("RELEASE", release),
            }],
        });
        let manifest = serde_json::to_vec(&manifest).unwrap();
        self.portal.control().publish_release(&manifest).unwrap();
    }
}
