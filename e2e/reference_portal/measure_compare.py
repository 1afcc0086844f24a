"""Measures the false alarms of the `compare` job in docs/results.md, and how often it catches a doubled sync time.

Each round runs `steady` against an unchanged portal and one with twice the work in each sync, and takes two minutes. A round's
baselines are the unchanged runs of the rounds before it, and the first rounds take the last ones.
Run other work beside it, such as builds.
"""

import argparse
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from incidents import trials

UNCHANGED = "healthy-computing"
DOUBLED = "healthy-computing-twice"
# The number of baselines, and the options.
JOBS = [
    (1, "--threshold 20"),
    (5, "--threshold 20"),
    (5, "--threshold 40 --min-change 5ms"),
    (5, "--threshold 40 --min-change 5ms --fail-on p1,throughput,errors"),
]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--loadgen", required=True, type=Path, help="path of the binary")
    parser.add_argument("--output", required=True, type=Path, help="gets a directory for each round; existing ones are reused")
    parser.add_argument("--rounds", type=int, default=20, help="default: 20")
    options = parser.parse_args()
    most = max(count for count, _ in JOBS)
    if not options.loadgen.is_file():
        parser.error(f"{options.loadgen} is not a file; build loadgen first")
    if options.rounds <= most:
        parser.error(f"--rounds must be above {most}, the number of baselines")

    rounds = [options.output / f"{number:02}" for number in range(options.rounds)]
    with ThreadPoolExecutor() as pool:
        for directory in (it for it in rounds if not it.exists()):
            for run in [pool.submit(trials.run, name, options.loadgen, directory / name) for name in (UNCHANGED, DOUBLED)]:
                run.result()
    for count, flags in JOBS:
        print(f"baselines: {count}; {flags}")
        for name in (UNCHANGED, DOUBLED):
            verdicts = Counter[str]()
            for number in range(len(rounds)):
                baselines = [rounds[number - back] / UNCHANGED for back in range(1, count + 1)]
                command = [options.loadgen.resolve(), "compare", *baselines, rounds[number] / name, *flags.split()]
                done = subprocess.run(command, capture_output=True, text=True)
                verdicts[done.stdout.splitlines()[-1].split()[0] if done.stdout else done.stderr.strip()] += 1
            print(f"  {name}:", ", ".join(f"{runs} {verdict}" for verdict, runs in sorted(verdicts.items())))


if __name__ == "__main__":
    main()
