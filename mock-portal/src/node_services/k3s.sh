#!/bin/sh
# The k3s commands that the agent uses, for ROOT/usr/local/bin/k3s. A snapshot is a copy of ROOT/snapshot, and so is its upload. A reset
# blocks while ROOT/hold exists, and fails halfway while ROOT/broken does.
root=${0%/usr/local/bin/k3s}
snapshots=$root/var/lib/rancher/k3s/server/db/snapshots
case "$1 $2" in
"etcd-snapshot save")
  node=$(cat "$root/etc/hostname" 2>/dev/null) || node=n-1
  name=$4-$node-$(date +%s)
  # A scenario cannot know the node and the time that k3s appends.
  [ -e "$root/exact-names" ] && name=$4
  mkdir -p "$snapshots" "$root/bucket/f"
  cp "$root/snapshot" "$snapshots/$name"
  # S3 shows an object only when its upload is complete.
  cp "$root/snapshot" "$root/bucket/upload-$$" && mv "$root/bucket/upload-$$" "$root/bucket/f/$name"
  echo "level=info msg=\"Snapshot $name saved.\"" >&2
  ;;
"server --cluster-reset")
  [ -f "${3#--cluster-reset-restore-path=}" ] || exit 1
  while [ -e "$root/hold" ]; do sleep 0.1; done
  cd "$root/var/lib/rancher/k3s/server" && mkdir -p db/etcd cred && mv db/etcd "db/etcd-old-$$" && mkdir db/etcd || exit 1
  echo restored | tee cred/passwd > db/etcd/data
  [ -e "$root/broken" ] && exit 1
  echo 'level=error msg="Managed etcd cluster membership has been reset, restart without --cluster-reset flag now"' >&2
  ;;
*) exit 2 ;;
esac
