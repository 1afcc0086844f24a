#!/bin/sh
# Builds a node image with systemd from Debian packages, unless it exists, and prints its tag.
# usage: image.sh NAME SUITE [PACKAGE,…]
set -eu
cd "$(dirname "$0")"

name=$1
suite=$2
packages=systemd,systemd-sysv,dbus,ca-certificates,iproute2,procps,libnss-myhostname${3:+,$3}
tag="$name:$( (cat image.sh init; echo "$suite $packages") | sha256sum | cut -c1-12)"
if ! docker image inspect "$tag" > /dev/null 2>&1; then
  # Check for Docker first: if nothing reads the image, mmdebstrap also kills the processes that wait for it.
  docker version > /dev/null
  mmdebstrap --quiet --variant=minbase \
    --include="$packages" \
    --aptopt='Acquire::Languages "none"' \
    --dpkgopt='path-exclude=/usr/share/man/*' \
    --dpkgopt='path-exclude=/usr/share/doc/*' \
    --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='rm -f "$1/etc/machine-id"; : > "$1/etc/machine-id"' \
    --customize-hook='copy-in init /usr/local/sbin' \
    "$suite" - | docker import --change 'ENTRYPOINT ["/usr/local/sbin/init"]' - "$name:raw" > /dev/null
  # Only `docker build` can set the stop signal for systemd.
  printf 'FROM %s:raw\nSTOPSIGNAL SIGRTMIN+3\n' "$name" | DOCKER_BUILDKIT=0 docker build --quiet --tag "$tag" - > /dev/null
fi
echo "$tag"
