#cloud-config
# Sets up a new server. The image must contain k3s and its unit. Take the URL, cluster ID and token from the portal.
write_files:
  - path: /etc/pbx-agent/config.yaml
    permissions: "0600"
    content: |
      portal: https://agents.example.com
      cluster_id: clu_01j9
      node_name: server-1
      enrollment_token: pbx_enroll_REPLACE
runcmd:
  # /usr is read-only on the node image, so only /var and /etc are written. Take the hash from the release's SHA256SUMS.
  - curl -fsSLo /run/pbx-agent.tar.gz https://releases.example.com/pbx-agent-linux-amd64.tar.gz
  - |
    unpacked=$(mktemp -d -p /var/lib) &&
    echo "REPLACE  /run/pbx-agent.tar.gz" | sha256sum --check &&
    tar -xzf /run/pbx-agent.tar.gz -C "$unpacked" &&
    "$unpacked/usr/lib/pbx-agent/install" &&
    rm -r "$unpacked"
