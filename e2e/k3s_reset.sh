#!/bin/sh
# A stand-in for `k3s server --cluster-reset`, linked to ROOT/usr/local/bin/k3s. It fails halfway while ROOT/broken exists.
set -e
root=${0%/usr/local/bin/k3s}
cd "$root/var/lib/rancher/k3s/server"
if [ -e db/etcd/tombstone ]; then
  echo 'level=fatal msg="tombstone file has been detected but --server is empty"' >&2
  exit 1
fi
mkdir -p db/etcd cred
mv db/etcd "db/etcd-old-$$"
mkdir -p db/etcd/member/snap
cp "${3#--cluster-reset-restore-path=}" db/etcd/member/snap/db
if [ -e "$root/broken" ]; then exit 1; fi
mkdir db/etcd/member/wal
printf n-1-restored > db/etcd/name
printf restored > cred/passwd
echo 'level=error msg="Managed etcd cluster membership has been reset, restart without --cluster-reset flag now"' >&2
