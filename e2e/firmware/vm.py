"""A QEMU machine with OVMF and systemd-boot: its images, its disk, its power and a root shell."""

import ctypes
import hashlib
import os
import shutil
import socket
import subprocess
import threading
from pathlib import Path

HERE = Path(__file__).parent
OVMF = Path("/usr/share/OVMF")
# The portal has its own address, so that an image can lack the route to it.
HOST, GUEST, PORTAL = "10.77.0.1", "10.77.0.2", "10.77.0.3"
MIB = 1 << 20
CLONE_NEWNET = 0x40000000


def shell(script: str, directory: Path) -> str:
    return subprocess.run(["sh", "-ec", script], cwd=directory, check=True, stdout=subprocess.PIPE, text=True).stdout


def build_base(cache: Path) -> Path:
    """Returns the output of root.sh, which is cached until the script changes. This needs the network."""
    script = HERE / "root.sh"
    base = cache / f"firmware-{hashlib.sha256(script.read_bytes()).hexdigest()[:12]}"
    if not base.is_dir():
        partial = base.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        subprocess.run([script, partial], check=True)
        partial.rename(base)
    return base


def isolate_network() -> None:
    """Moves this thread, and all that it starts, into a network namespace that has only loopback and the guest."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot create a network namespace; run as root")
    shell("ip link set lo up; ip tuntap add tap0 mode tap; ip link set tap0 up", HERE)
    shell(f"ip address add {HOST}/24 dev tap0; ip address add {PORTAL}/24 dev tap0", HERE)


class Machine:
    def __init__(self, base: Path, directory: Path) -> None:
        self.base, self.directory = base, directory
        self.boots = 0
        self._qemu: subprocess.Popen[bytes] | None = None
        self._off = threading.Event()
        self._lock = threading.Lock()
        self._supervisor: threading.Thread | None = None
        shutil.copytree(base / "initrd", directory / "initrd")
        shutil.copy(HERE / "init", directory / "initrd")
        shutil.copytree(HERE / "units", directory / "initrd/units")
        shell("cd initrd; find . | cpio --quiet --create --format=newc > ../initrd.cpio", directory)
        self.reset_variables()

    def reset_variables(self) -> None:
        shutil.copy(OVMF / "OVMF_VARS_4M.fd", self.directory / "variables.fd")

    def build_image(self, version: str, command_line: str) -> bytes:
        """A unified kernel image. All images share one root, and differ in their version and command line."""
        (self.directory / "osrel").write_text(f"ID=pbx\nPRETTY_NAME=pbx\nVERSION_ID={version}\n")
        (self.directory / "cmdline").write_text(f"console=ttyS0 quiet panic=-1 mitigations=off no_timer_check {command_line}")
        stub = self.base / "linuxx64.efi.stub"
        headers = [line.split() for line in shell(f"objdump -h {stub}", self.directory).splitlines()]
        address = max(int(it[2], 16) + int(it[3], 16) for it in headers if it and it[0].isdigit())
        flags = ""
        for section, file in {
            "osrel": "osrel",
            "cmdline": "cmdline",
            "initrd": "initrd.cpio",
            "linux": self.base / "linux",
        }.items():
            address = -(-address // 4096) * 4096
            flags += f" --add-section .{section}={file} --change-section-vma .{section}={address:#x}"
            address += (self.directory / str(file)).stat().st_size
        shell(f"objcopy {flags} {stub} image.efi", self.directory)
        return (self.directory / "image.efi").read_bytes()

    def build_disk(self, entry: str, image: bytes, var: Path) -> None:
        """A 100 MiB ESP with one image, the root, and /var with the content of a directory."""
        (self.directory / entry).write_bytes(image)
        shell(
            f"""
            truncate --size=1300M disk
            sgdisk -n 1:1M:+100M -t 1:ef00 -n 2:101M:+399M -n 3:500M:+768M disk
            mkfs.vfat -F 32 -s 1 -C esp 102400
            mmd -i esp ::EFI ::EFI/BOOT ::EFI/Linux
            mcopy -i esp {self.base}/systemd-bootx64.efi ::EFI/BOOT/BOOTX64.EFI
            mcopy -i esp {entry} ::EFI/Linux/
            dd if=esp of=disk bs=1M seek=1 conv=notrunc,sparse status=none
            dd if={self.base}/root.erofs of=disk bs=1M seek=101 conv=notrunc,sparse status=none
            mkfs.ext4 -q -F -d {var} -E offset={500 * MIB},nodiscard disk 768M
            """,
            self.directory,
        )

    def power_on(self) -> None:
        self._off.clear()
        self._supervisor = threading.Thread(target=self._supervise, daemon=True)
        self._supervisor.start()

    def cut_power(self) -> None:
        with self._lock:
            self._off.set()
            if self._qemu:
                self._qemu.kill()
        if self._supervisor:
            self._supervisor.join()

    def _supervise(self) -> None:
        """A reboot ends QEMU, which is then started again: OVMF sometimes hangs in a warm reset."""
        command = f"""
            setpriv --pdeathsig KILL
            qemu-system-x86_64 -machine q35 -accel tcg -cpu Nehalem -smp 1 -m 1024 -nodefaults -display none -no-reboot
            -serial stdio -device virtio-rng-pci
            -drive if=pflash,format=raw,readonly=on,file={OVMF}/OVMF_CODE_4M.fd -drive if=pflash,format=raw,file=variables.fd
            -drive if=none,id=disk,format=raw,cache=unsafe,file=disk -device virtio-blk-pci,drive=disk,bootindex=0
            -netdev tap,id=net,ifname=tap0,script=no,downscript=no -device virtio-net-pci,netdev=net,romfile=
        """.split()
        with (self.directory / "console.log").open("ab") as log:
            while True:
                with self._lock:
                    if self._off.is_set():
                        return
                    self._qemu = subprocess.Popen(command, cwd=self.directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
                    self.boots += 1
                if self._qemu.wait():
                    return

    def run(self, script: str) -> str:
        """Runs a script as root in the guest. Raises OSError if it fails or the guest is down."""
        marker = os.urandom(8).hex()
        with socket.create_connection((GUEST, 23), timeout=3) as connection:
            connection.settimeout(120)
            connection.sendall(f"(set -e\n{script}\n) </dev/null 2>&1; echo {marker}$?; exit\n".encode())
            output = ""
            for line in connection.makefile(errors="replace"):
                text, found, status = line.partition(marker)
                output += text
                if found and status.strip() == "0":
                    return output.strip()
                if found:
                    break
        raise ChildProcessError(f"{script}: {output}")
