#cloud-config
# Sets up a new server. Replace each word between two at signs, as docs/fleet.md shows.
# The image must contain k3s, its unit and curl. Only /var and /etc are written, because /usr may be read-only.
runcmd:
  - |
    (
      set -eu
      case $(uname -m) in
        x86_64) arch=amd64 sha256=@SHA256_AMD64@ ;;
        aarch64) arch=arm64 sha256=@SHA256_ARM64@ ;;
        *) sha256= ;;
      esac
      [ -n "$sha256" ] || { echo "this release has no pbx-agent for $(uname -m)" >&2; exit 1; }
      unpacked=$(mktemp -d -p /var/lib)
      trap 'rm -rf "$unpacked"' EXIT
      cd "$unpacked"
      curl -fsSL --retry 60 --retry-delay 5 --retry-all-errors --connect-timeout 20 --speed-time 30 \
        -o pbx-agent.tar.gz "@BASE_URL@/pbx-agent-@VERSION@-linux-$arch.tar.gz"
      echo "$sha256  pbx-agent.tar.gz" | sha256sum --check
      tar -xzf pbx-agent.tar.gz
      mkdir -p /var/lib/prometheus/node-exporter
      usr/lib/pbx-agent/install
      /var/lib/pbx-agent/bin/pbx-agent status --wait --applied
    )
write_files:
  # The directory of the textfile collector in Debian's node_exporter. If yours differs, change it here and above.
  - path: /etc/systemd/system/pbx-agent.service.d/metrics.conf
    content: |
      [Service]
      Environment=PBX_AGENT_METRICS_DIR=/var/lib/prometheus/node-exporter
  - path: /etc/pbx-agent/config.yaml
    permissions: "0600"
    content: |
      portal: "@PORTAL@"
      cluster_id: "@CLUSTER@"
      node_name: "@NODE@"
      enrollment_token: "@TOKEN@"
