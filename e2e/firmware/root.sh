#!/bin/sh
# Builds the guest's read-only root (root.erofs) from Debian packages, and extracts what the images need: the kernel, its modules,
# busybox and systemd-boot.
# usage: root.sh NEW-DIRECTORY
set -eu
out=$1
root=$out/root
mkdir -p "$out"

# The kernel is only unpacked: installing it would build an initrd that no image uses.
mmdebstrap --quiet --variant=essential \
  --include=systemd,systemd-sysv,udev,dbus,mount,ca-certificates \
  --aptopt='Acquire::Languages "none"' \
  --dpkgopt='path-exclude=/usr/share/man/*' \
  --dpkgopt='path-exclude=/usr/share/doc/*' \
  --dpkgopt='path-exclude=/usr/share/locale/*' \
  --skip=cleanup/apt/lists \
  --customize-hook="cd '$out' && export APT_CONFIG=\$MMDEBSTRAP_APT_CONFIG &&
    apt-get -qq download busybox-static systemd-boot-efi \$(apt-cache depends linux-image-cloud-amd64 | sed -n 's/.*Depends: //p')" \
  trixie "$root"
for package in "$out"/*.deb; do
  dpkg-deb --extract "$package" "$out/parts"
done

cp "$out"/parts/boot/vmlinuz-* "$out/linux"
cp "$out"/parts/usr/lib/systemd/boot/efi/linuxx64.efi.stub "$out"/parts/usr/lib/systemd/boot/efi/systemd-bootx64.efi "$out"
install -D "$out/parts/usr/bin/busybox" "$out/initrd/bin/busybox"
install "$out/parts/usr/bin/busybox" "$root/usr/bin/busybox"

# The initrd loads these modules in the order of their numbers.
version=$(ls "$out/parts/usr/lib/modules")
ln -sfn usr/lib "$out/parts/lib"
depmod --basedir "$out/parts" "$version"
mkdir "$out/initrd/modules"
number=10
for module in $(modprobe --dirname "$out/parts" --set-version "$version" --show-depends --all \
  virtio_pci virtio_blk virtio_net erofs ext4 overlay vfat nls_cp437 nls_ascii efivarfs autofs4 | awk '$1 == "insmod" && !seen[$2]++ { print $2 }'); do
  xz --decompress --stdout "$module" > "$out/initrd/modules/$number.ko"
  number=$((number + 1))
done

# Generators and maintenance units cost seconds under emulation.
find "$root/usr/lib/systemd/system-generators" -type f ! -name '*fstab*' ! -name '*gpt-auto*' ! -name '*debug*' -delete
for unit in ldconfig.service systemd-hwdb-update.service systemd-journal-catalog-update.service systemd-sysusers.service \
  systemd-firstboot.service systemd-random-seed.service systemd-boot-random-seed.service systemd-logind.service getty.target \
  modprobe@.service sys-kernel-debug.mount sys-kernel-tracing.mount dev-hugepages.mount dev-mqueue.mount; do
  ln -sf /dev/null "$root/etc/systemd/system/$unit"
done
echo 0123456789abcdef0123456789abcdef > "$root/etc/machine-id"
: > "$root/etc/resolv.conf"
mkdir -p "$root/efi" "$root/boot"
rm -rf "$root"/var/lib/apt/lists "$root"/var/cache/apt
mkfs.erofs --quiet "$out/root.erofs" "$root"
rm -r "$root" "$out/parts" "$out"/*.deb
