"""Records the runs from which the manual's pictures are drawn. Only `cargo xtask pictures --record` runs this file.

It takes five minutes, and needs an idle machine.
"""

import json
import shutil
import subprocess
import time
from pathlib import Path
from subprocess import PIPE

PICTURES = Path(__file__).parents[3] / "docs/pictures"
# The name of each snapshot, and the second at which the dashboard's key `s` saves it.
SNAPSHOTS = {"during-storm": 100, "near-end": 237}


def store(recording, name):
    compact = json.dumps(recording, separators=(",", ":"), ensure_ascii=False)
    (PICTURES / f"{name}.json").write_text(compact + "\n")


def test_record_storm():
    assert shutil.which("tmux"), "install tmux"
    tmux = ["tmux", "-u", "-S", "tmux.socket"]
    command = "loadgen run storm-426 --screen on --out out; touch ended"
    subprocess.run([*tmux, "new-session", "-d", "-x", "136", "-y", "38", command], check=True)
    started_at = time.monotonic()
    try:
        for second in SNAPSHOTS.values():
            time.sleep(started_at + second + 0.5 - time.monotonic())
            subprocess.run([*tmux, "send-keys", "s"], check=True)
        while not Path("ended").exists():
            assert time.monotonic() < started_at + 360, "the run did not end"
            time.sleep(1)
    finally:
        subprocess.run([*tmux, "kill-server"], capture_output=True, check=False)
    result = json.loads(Path("out/result.json").read_text())
    assert result["verdict"] == "pass", result["reason"]
    snapshots = sorted(Path("out").glob("snapshot-*.json"), key=lambda file: json.loads(file.read_text())["at"])
    for name, file in zip(SNAPSHOTS, snapshots, strict=True):
        store(json.loads(file.read_text()), name)
    # The metrics of each population are most of the file, and no picture shows them.
    del result["fleet"]["populations"]
    store(result, "example")


def test_record_observed(loadgen, start):
    server = start("mock-portal", "serve", "--listen=127.0.0.1:0", "--lab=127.0.0.1:0", stdout=PIPE)
    line = server.stdout.readline()
    Path("ready.json").write_text(line)
    ready = json.loads(line)
    shutil.copy(PICTURES / "observed.toml", ".")
    portal = ["--portal", ready["agents_url"], "--control", ready["lab_url"], "--release-key=ready.json"]
    loadgen("run", "observed.toml", *portal, "--observe", ready["lab_url"].removesuffix("/_lab/v1"), "--out=out")
    store(json.loads(Path("out/result.json").read_text()), "observed")
