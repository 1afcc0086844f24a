"""Measures `loadgen conformance agent` on mutants and legal variants of the reference agents.

Exit codes: 0 measured, 1 a legal variant failed or got no verdict, 2 no measurement was possible.
"""

import argparse
import os
import shlex
import signal
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import asdict, dataclass, replace
from itertools import zip_longest
from pathlib import Path

from agent_script import SCRIPTS, requests
from conformance import Result, read_result
from measure import ROOT, MeasurementError, abbreviate, absolute, positive, print_table, save, share
from mutants import SAMPLES, Mutant, candidates, generate, temporary_copy

SOURCES = ROOT / "e2e/reference_agent"
PROTOCOLS = {"pbx.py": "pbx", "check_in.py": "check-in"}
VARIANTS = {
    "default": ("pbx.py", ""),
    "full-jitter": ("pbx.py", "full-jitter"),
    "decorrelated-jitter": ("pbx.py", "decorrelated-jitter"),
    "uniform-jitter": ("pbx.py", "uniform-jitter"),
    "check-in": ("check_in.py", ""),
    "extra-field": ("check_in.py", "extra-field"),
}
# Cases are independent, so a mutant that fails one of these needs no others.
FIRST_CASES = {
    "pbx.py": [
        "sync",
        "report-*,document,event-order,operation-unknown,clock-skew,retry-after,update",
        "enroll-*,token-used,image-mismatch,clear-*,manifest-*,too-old,update-hash,rotation-lost,operation-twice,restart,revoked,"
        "bad-request,replayed,retry-after-*,sync-interval,backoff,backoff-jitter",
    ],
    "check_in.py": ["etag*,fields,apply-report,unchanged,run-limit,outage"],
}
CPU_SECONDS = 20


class Visibility:
    """Finds the first request in which a mutant differs from the original."""

    def __init__(self) -> None:
        self.original = {program: list(requests(SOURCES, program)) for program in SCRIPTS}

    def difference(self, mutant: Mutant) -> tuple[str, str] | None:
        """The agent whose requests change, and a description."""
        signal.signal(signal.SIGVTALRM, signal.default_int_handler)
        signal.setitimer(signal.ITIMER_VIRTUAL, CPU_SECONDS)
        try:
            with temporary_copy(SOURCES, mutant) as directory:
                for program in [mutant.file] if mutant.file in SCRIPTS else SCRIPTS:
                    for original, mutated in zip(self.original[program], requests(directory, program), strict=True):
                        for before, after in zip_longest(original, mutated):
                            if not (before and after):
                                return program, f"{(before or after)['path']} is {'missing' if before else 'added'}"
                            if before != after:
                                return (
                                    program,
                                    f"{next(key for key in before if before[key] != after.get(key))} of {before['path']}",
                                )
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        return None


@dataclass
class Checker:
    loadgen: Path
    tempo: float
    arguments: list[str]
    output: Path

    def check(self, name: str, program: Path, argument: str = "", cases: str = "") -> Result:
        output = self.output / name
        output.mkdir(parents=True, exist_ok=True)
        (output / "next").write_text("1.5.0")
        command = [str(self.loadgen), "conformance", "agent", "--json", f"--tempo={self.tempo}", "--update=1.5.0=next"]
        command += [f"--protocol={PROTOCOLS[program.name]}", "--command", shlex.join([sys.executable, str(program), argument])]
        command += [f"--case={cases}"] if cases else self.arguments
        environment = {name: value for name, value in os.environ.items() if not name.startswith("LOADGEN_")}
        done = subprocess.run(command, cwd=output, env=environment, capture_output=True, text=True)
        (output / "loadgen.json").write_text(done.stdout)
        (output / "loadgen.log").write_text(done.stderr)
        result = read_result(done.returncode, done.stdout)
        print(f"{name} {cases}: {result.verdict} {abbreviate(result.failed)}", file=sys.stderr)
        return result


def draw(options: argparse.Namespace) -> list[tuple[Mutant, str, str]]:
    mutants = [mutant for path in sorted(SOURCES.glob("*.py")) for mutant in generate(path)]
    visibility, sample = Visibility(), []
    for examined, mutant in enumerate(candidates(mutants, options.seed, options.sample), 1):
        if difference := visibility.difference(mutant):
            sample.append((mutant, *difference))
        if len(sample) == options.size:
            print(
                f"{len(mutants)} mutants; {options.size} of the first {examined} in the {options.sample} half change requests"
            )
            return [it for it in sample if not options.only or it[0].id in options.only]
    raise MeasurementError(f"the {options.sample} half has only {len(sample)} visible mutants; lower --size")


def run_mutants(options: argparse.Namespace) -> int:
    sample = draw(options)
    checker = Checker(options.loadgen, options.tempo, options.arguments, options.out / options.sample)
    with ExitStack() as copies, ThreadPoolExecutor(options.jobs) as whole_checks, ThreadPoolExecutor(5 * options.jobs) as pool:
        originals = {
            program: whole_checks.submit(checker.check, program, SOURCES / program) for program in {it[1] for it in sample}
        }

        def check(mutant: Mutant, program: Path) -> Result:
            (checker.output / mutant.id).mkdir(parents=True, exist_ok=True)
            (checker.output / mutant.id / "mutant.diff").write_text(mutant.diff())
            for cases in FIRST_CASES[program.name]:
                result = checker.check(mutant.id, program, cases=cases)
                # An agent that cannot enroll or sync is the same in every case.
                if result.failed or (cases == "sync" and result.untested):
                    return result
            return whole_checks.submit(checker.check, mutant.id, program).result()

        programs = [copies.enter_context(temporary_copy(SOURCES, mutant)) / program for mutant, program, _ in sample]
        results = list(pool.map(check, [it[0] for it in sample], programs))
    baselines = {program: future.result() for program, future in originals.items()}
    if not all(it.has_verdict for it in baselines.values()):
        raise MeasurementError(f"an unmutated agent got no verdict; see {checker.output}")

    rows = [["Mutant", "Location", "Outcome", "Failed cases, or the first difference"]]
    for (mutant, program, difference), result in zip(sample, results, strict=True):
        # A failure counts only in a case that the unmutated agent passed.
        baseline = replace(baselines[program], failed=baselines[program].failed + baselines[program].untested)
        rows.append(
            [mutant.id, mutant.location, result.outcome(baseline), abbreviate(result.new_failures(baseline)) or difference]
        )
    print_table(rows)
    for program, baseline in baselines.items():
        print(f"Unmutated {program}: {baseline.verdict} {abbreviate(baseline.failed or baseline.untested)}".rstrip())
    outcomes = [row[2] for row in rows[1:]]
    print(f"Found: {share(outcomes)}; untested: {outcomes.count('untested')}")
    save(checker.output / "results.json", {"table": rows, "unmutated": {key: asdict(it) for key, it in baselines.items()}})
    return 0


def run_variants(options: argparse.Namespace) -> int:
    names = options.only or list(VARIANTS)
    if unknown := [name for name in names if name not in VARIANTS]:
        raise MeasurementError(f"unknown variant {unknown[0]}; choose from {', '.join(VARIANTS)}")
    checker = Checker(options.loadgen, options.tempo, ["--public-only", *options.arguments], options.out / "variants")
    runs = [(name, f"{name}-{run}") for run in range(1, options.runs + 1) for name in names]
    with ThreadPoolExecutor(options.jobs) as pool:
        results = list(pool.map(lambda run: checker.check(run[1], SOURCES / VARIANTS[run[0]][0], VARIANTS[run[0]][1]), runs))
    counts = Counter((name, result.verdict) for (name, _), result in zip(runs, results, strict=True))
    verdicts = ["pass", "fail", "untested", "error"]
    print_table([["Variant", *verdicts], *([name, *(str(counts[name, verdict]) for verdict in verdicts)] for name in names)])
    save(checker.output / "results.json", {run: asdict(result) for (_, run), result in zip(runs, results, strict=True)})
    return int(any(result.verdict in ("fail", "error") for result in results))


def parse_options() -> argparse.Namespace:
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument("--loadgen", type=absolute, required=True, help="path of the loadgen binary")
    common.add_argument("--out", type=absolute, default=ROOT / "target/mutation/agent", help="directory for the results")
    common.add_argument("--tempo", type=float, default=0.1, help="the agents' time scale (default: 0.1)")
    common.add_argument("--only", type=lambda text: text.split(","), help="mutant IDs or variant names, separated by commas")
    common.add_argument("--jobs", type=positive, default=2, help="whole checks at a time (default: 2)")
    common.add_argument("arguments", nargs="*", help="further arguments for loadgen, after --")
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(required=True)
    mutants = commands.add_parser("mutants", parents=[common], help="check each mutant of a sample once")
    mutants.add_argument("--sample", choices=SAMPLES, default="learning", help="default: learning")
    mutants.add_argument("--seed", type=int, default=1, help="seed for the order of the mutants (default: 1)")
    mutants.add_argument("--size", type=positive, default=30, help="visible mutants in a sample (default: 30)")
    mutants.set_defaults(run=run_mutants)
    variants = commands.add_parser("variants", parents=[common], help="check the legal variants against the public cases")
    variants.add_argument("--runs", type=positive, default=20, help="checks of each variant (default: 20)")
    variants.set_defaults(run=run_variants)
    return parser.parse_args()


def main() -> int:
    options = parse_options()
    try:
        return int(options.run(options))
    except (MeasurementError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
