"""Runs `loadgen conformance portal` on each defect of a set, and prints whether it was found.

The correct portal runs first and must pass, unless you name defects. Arguments after `--` go to loadgen.
The exit code is 1 if a run has no verdict or the correct portal fails; a missed defect does not change it.
"""

import argparse
import importlib
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from defects import DEFECTS


class NoVerdict(Exception):
    """A run neither passed nor failed a case."""


def failed_cases(serve: list[str], check: list[str], directory: Path) -> list[str]:
    """Starts a portal in `directory` and checks it. The logs and loadgen's result stay there."""
    directory.mkdir()
    with (
        (directory / "portal.log").open("w") as log,
        subprocess.Popen(serve, cwd=directory, stdout=subprocess.PIPE, stderr=log) as server,
    ):
        try:
            if not (line := server.stdout and server.stdout.readline()):
                raise NoVerdict(f"the portal did not start; see {log.name}")
            ready = json.loads(line)
            target = ["--portal", ready["portal"], "--control", ready["control"]]
            done = subprocess.run([*check, *target], cwd=directory, capture_output=True, text=True)
        finally:
            server.terminate()
    (directory / "result.json").write_text(done.stdout)
    (directory / "loadgen.log").write_text(done.stderr)
    cases = json.loads(done.stdout)["cases"] if done.stdout else []
    failed = [case["id"] for case in cases if case["status"] == "fail"]
    if not cases or done.returncode != (1 if failed else 0):
        raise NoVerdict(f"loadgen exited with {done.returncode}; see {directory}")
    return failed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="defects to run; default: the whole set")
    parser.add_argument("--loadgen", required=True, type=Path, help="path of the binary")
    sets = [path.stem for path in Path(__file__).parent.glob("*_defects.py") if not path.samefile(__file__)]
    parser.add_argument("--set", default="history_defects", choices=sets, help="module with the defects")
    end = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    options = parser.parse_args(sys.argv[1:end])
    module = importlib.import_module(options.set)
    known = [name for name, defect in DEFECTS.items() if defect.__module__ == options.set]
    if unknown := set(options.names) - set(known):
        parser.error(f"unknown defect {min(unknown)}; choose from {', '.join(known)}")
    if not options.loadgen.is_file():
        parser.error(f"{options.loadgen} is not a file; build loadgen first")

    serve = [sys.executable, str(module.__file__), ".", "--port=0", "--control-port=0", "--clean-up"]
    check = [str(options.loadgen.resolve()), "conformance", "portal", "--json", *sys.argv[end + 1 :]]
    check += ["--ca-file=cert.pem", "--release-key=release.pub"]
    out = Path(tempfile.mkdtemp(prefix="defects-"))
    print(f"Results are in {out}", flush=True)
    if not options.names and (failed := failed_cases(serve, check, out / "correct")):
        sys.exit(f"the correct portal fails {', '.join(failed)}, so a failure would not show that a defect was found")

    outcomes = []
    for name in dict.fromkeys(options.names or known):
        start = time.monotonic()
        try:
            detail = ", ".join(failed_cases([*serve, "--defect", name], check, out / name))
            outcomes.append("found" if detail else "missed")
        except NoVerdict as error:
            detail = str(error)
            outcomes.append("error")
        print(f"{outcomes[-1]:6} {name:32} {time.monotonic() - start:4.0f} s  {detail}", flush=True)
    print(f"{outcomes.count('found')} of {len(outcomes)} found")
    sys.exit("error" in outcomes)


if __name__ == "__main__":
    try:
        main()
    except NoVerdict as error:
        sys.exit(str(error))
