"""Runs shipped scenarios against portals that misbehave, and checks the incidents against the access log of nginx.

A run takes two to three minutes and about 7 % of a core. On a busy machine, healthy portals really are slow.
The exit code is 1 if a statement is untrue or a run is overloaded or has no result; a missed problem does not change it.
"""

import argparse
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from incidents import trials
from incidents.access_log import Request
from incidents.catalog import SETS, VARIANTS
from incidents.trials import RunError, Trial


def describe_log(log: list[Request]) -> str:
    times = defaultdict(list)
    for request in log:
        if not request.is_success:
            times[f"HTTP {request.status}"].append(request.sent)
        elif request.seconds >= 0.25:
            times["of 250 ms or more"].append(request.sent)
        if request.is_reconnect:
            times["reconnects"].append(request.sent)
    parts = [f"{len(sent)} {label} ({sent[0]:.1f} s to {sent[-1]:.1f} s)" for label, sent in times.items()]
    return ", ".join([f"{len(log)} requests", *parts])


def print_trial(name: str, trial: Trial) -> None:
    lines = [f"nginx: {describe_log(trial.log)}"]
    for number, incident in enumerate(trial.incidents, 1):
        lines.append(f"{number}. [{incident['kind']}, {incident['origin']}] {incident['when']}: {incident['text']}")
    lines += [f"UNEXPECTED {text}" for text in trial.deviations()]
    lines += [f"UNTRUE {text}" for text in trial.untrue_statements()]
    print(f"{name}: {trial.result['verdict']}", *lines, sep="\n  ", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--loadgen", type=Path, help="path of the binary; without it, the runs in --output are checked again")
    parser.add_argument("--output", required=True, type=Path, help="gets a directory for each run")
    parser.add_argument("--set", action="append", choices=SETS, default=[], help="repeatable; default: all but pairs")
    parser.add_argument("--pairs", type=int, metavar="N", help="the first N pairs of problems, in a fixed random order")
    parser.add_argument("--jobs", type=int, choices=range(1, 33), default=4, metavar="N", help="runs at a time; default: 4")
    parser.add_argument("names", nargs="*", metavar="NAME", help="single variants, or two as A+B in alphabetical order")
    options = parser.parse_args()
    usual = [name for name in VARIANTS if name not in SETS["pairs"]]
    pairs = list(SETS["pairs"])[: options.pairs or 0]
    names = list(dict.fromkeys([*options.names, *(name for chosen in options.set for name in SETS[chosen]), *pairs])) or usual
    if options.loadgen and not options.loadgen.is_file():
        parser.error(f"{options.loadgen} is not a file; build loadgen first")
    for name in names:
        if name not in VARIANTS:
            parser.error(f"unknown variant {name}; choose from {', '.join(usual)}")
        if options.loadgen and (options.output / name).exists():
            parser.error(f"{options.output / name} exists; remove it, or choose another --output")

    def measure(name: str) -> Trial | RunError:
        try:
            if options.loadgen:
                trials.run(name, options.loadgen, options.output / name)
            trial = Trial(name, options.output / name)
            # The generator's own delays are part of its response times, but not of those in the log.
            return RunError("the generator was overloaded") if trial.result["verdict"] == "overloaded" else trial
        except RunError as error:
            return error

    finished = {}
    with ThreadPoolExecutor(options.jobs) as pool:
        for name, outcome in zip(names, pool.map(measure, names), strict=True):
            if isinstance(outcome, RunError):
                print(f"{name}: {outcome}", flush=True)
            else:
                finished[name] = outcome
                print_trial(name, outcome)
    expected = {name for name, trial in finished.items() if not any(trial.deviations())}
    untrue = {name for name, trial in finished.items() if any(trial.untrue_statements())}
    for title, variants in SETS.items():
        if chosen := variants.keys() & finished.keys():
            print(
                f"{title}: {len(chosen & expected)} of {len(chosen)} as expected, {len(chosen & untrue)} with untrue statements"
            )
    sys.exit(bool(untrue) or len(finished) < len(names))


if __name__ == "__main__":
    main()
