"""Runs `loadgen run` against real causes of slowness on PostgreSQL and against healthy portals, and rates its findings.

Each fleet size and seed runs every cause and both healthy controls. The defaults take 18 minutes on an idle machine.
The exit code is 1 if a run is overloaded or has no data; a wrong or missing finding does not change it.
"""

import argparse
import json
import signal
import sys
import tempfile
from pathlib import Path

from performance import rates
from performance.causes import CAUSES, CONTROLS
from performance.load import Load
from performance.postgres import StartError, find_programs
from performance.trials import Run, Trial, in_batches, run_together


def measure(agents: int, options: argparse.Namespace) -> list[Run]:
    load = Load(agents)
    portals = [*dict.fromkeys(options.causes), *CONTROLS]
    together = options.together or load.portals_at_a_time
    batches = []
    for seed in dict.fromkeys(options.seeds):
        batches += in_batches([Trial(portal, agents, seed, options.server_timing) for portal in portals], together)
    print(f"{agents} agents: {len(batches)} batches of {load.seconds} s, each with up to {together} runs", flush=True)
    runs = []
    for batch in batches:
        for run in run_together(batch, options.loadgen, options.postgres, options.out):
            if run.result:
                (options.out / f"{run.trial.name}.json").write_text(json.dumps(run.result))
            print(rates.describe(run), flush=True)
            runs.append(run)
    return runs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--loadgen", required=True, type=Path, help="path of the binary")
    parser.add_argument("--postgres", type=Path, default=find_programs(), help="directory with initdb and postgres")
    parser.add_argument("--agents", nargs="+", type=int, default=[30, 1000], help="fleet sizes; default: 30 1000")
    parser.add_argument("--seeds", nargs="+", type=int, default=[1], help="seeds of the generator; default: 1")
    parser.add_argument("--causes", nargs="*", choices=CAUSES, default=CAUSES, help="default: all; none runs only the controls")
    parser.add_argument("--server-timing", action="store_true", help="let the portals send Server-Timing")
    parser.add_argument(
        "--together", type=int, choices=range(1, 17), metavar="N", help="runs at a time; default: by their load"
    )
    parser.add_argument("--out", type=Path, help="directory for CAUSE-AGENTS-SEED.json and the logs; default: a temporary one")
    options = parser.parse_args()
    if not options.loadgen.is_file():
        parser.error(f"{options.loadgen} is not a file; build loadgen first")
    if not (options.postgres and (options.postgres / "initdb").is_file()):
        parser.error("cannot find initdb; install PostgreSQL, or name its directory with --postgres")
    if not all(10 <= agents <= 1000 for agents in options.agents):
        parser.error("--agents must be between 10 and 1000")

    # Unwind, so that the servers are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    options.out = options.out or Path(tempfile.mkdtemp(prefix="findings-"))
    options.out.mkdir(parents=True, exist_ok=True)
    print(f"Results are in {options.out}", flush=True)
    runs = {agents: measure(agents, options) for agents in dict.fromkeys(options.agents)}
    for agents, of_size in runs.items():
        print(f"{agents} agents", *rates.summarize(of_size), sep="\n  ")
    sys.exit(not all(run.is_valid for of_size in runs.values() for run in of_size))


if __name__ == "__main__":
    try:
        main()
    except StartError as error:
        sys.exit(str(error))
