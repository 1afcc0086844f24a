"""Measures `loadgen conformance portal` on mutants and legal variants of the reference portal.

Exit codes: 0 measured, 1 a legal variant failed or got no verdict, 2 no measurement was possible.
"""

import argparse
import json
import os
import sys
from collections import Counter
from dataclasses import asdict
from pathlib import Path
from typing import Any

from conformance import Runner, Target
from mutants import SAMPLES, Mutant, candidates, draw, generate
from variants import VARIANTS
from visibility import MUTATED_FILE, VISIBLE, Classifier, ReferenceMismatch, describe_coverage

ROOT = Path(__file__).resolve().parents[2]


class MeasurementError(Exception):
    pass


def print_table(rows: list[list[str]]) -> None:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        print("  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())


def abbreviate(cases: list[str]) -> str:
    return ", ".join(cases[:3]) + (f" and {len(cases) - 3} more" if cases[3:] else "")


def share(outcomes: list[str]) -> str:
    found = outcomes.count("found")
    return f"{found} of {len(outcomes)}" + (f" ({100 * found / len(outcomes):.1f} %)" if outcomes else "")


def save(path: Path, results: Any) -> None:
    path.write_text(json.dumps(results, indent=1) + "\n")
    print(f"Results and logs: {path.parent}")


def draw_sample(options: argparse.Namespace, mutants: list[Mutant], classifier: Classifier, name: str) -> list[Mutant]:
    sample = draw(mutants, options.seed, name, options.size, classifier.is_visible)
    if len(sample) < options.size:
        raise MeasurementError(f"the {name} half has only {len(sample)} visible mutants; lower --size")
    return sample


def create_runner(options: argparse.Namespace, name: str) -> Runner:
    if not (options.loadgen.is_file() and os.access(options.loadgen, os.X_OK)):
        raise MeasurementError(f"--loadgen {options.loadgen} is not an executable file")
    return Runner(options.sources, options.loadgen, options.arguments, options.out / name, options.timeout, options.jobs)


def show_samples(options: argparse.Namespace) -> int:
    mutants, classifier = generate(options.sources / MUTATED_FILE), Classifier(options.sources, options.out / "cache")
    print(f"{len(mutants)} mutants of {MUTATED_FILE}, seed {options.seed}")
    print(describe_coverage(options.sources))
    for name in SAMPLES:
        sample, order = draw_sample(options, mutants, classifier, name), candidates(mutants, options.seed, name)
        examined = [(mutant, classifier.classify(mutant)) for mutant in order[: order.index(sample[-1]) + 1]]
        counts = Counter(classification.kind for _, classification in examined)
        print(f"{name}: of the first {len(examined)}, " + ", ".join(f"{count} {kind}" for kind, count in counts.most_common()))
        if name == options.list:
            print_table([[mutant.id, mutant.location, found.kind, found.difference] for mutant, found in examined])
    return 0


def select(options: argparse.Namespace, classifier: Classifier) -> list[Mutant]:
    mutants = generate(options.sources / MUTATED_FILE)
    if not options.only:
        return draw_sample(options, mutants, classifier, options.sample)
    available = {mutant.id: mutant for mutant in candidates(mutants, options.seed, options.sample)}
    for name in options.only:
        if name not in available or classifier.classify(available[name]).kind != VISIBLE:
            raise MeasurementError(f"{name} is not a visible {options.sample} mutant; see `samples --list {options.sample}`")
    return [available[name] for name in dict.fromkeys(options.only)]


def run_mutants(options: argparse.Namespace) -> int:
    runner, classifier = create_runner(options, options.sample), Classifier(options.sources, options.out / "cache")
    sample = select(options, classifier)
    baseline, *results = runner.run_all([Target("unmutated"), *(Target(mutant.id, mutant) for mutant in sample)])
    if not baseline.has_verdict:
        raise MeasurementError(f"the unmutated portal got no verdict ({baseline.verdict}); see {runner.output / 'unmutated'}")

    rows, records = [["Mutant", "Location", "Outcome", "Failed cases, or the first difference"]], []
    for mutant, result in zip(sample, results, strict=True):
        outcome, classification = result.outcome(baseline), classifier.classify(mutant)
        rows.append(
            [mutant.id, mutant.location, outcome, abbreviate(result.new_failures(baseline)) or classification.difference]
        )
        records.append(
            {"id": mutant.id, "location": mutant.location, "outcome": outcome} | asdict(classification) | asdict(result)
        )
    print_table(rows)
    print(f"\nUnmutated portal: {baseline.verdict} {abbreviate(baseline.failed or baseline.untested)}".rstrip())
    print(f"Found: {share([str(record['outcome']) for record in records])}")
    subtle = [str(record["outcome"]) for record in records if not record["obvious"]]
    print(f"Found among the mutants with a correct first enrollment and sync: {share(subtle)}")
    for outcome in ("missed", "untested", "error", "timeout"):
        if names := [str(record["id"]) for record in records if record["outcome"] == outcome]:
            print(f"{outcome.capitalize()}: {','.join(names)}")
    results_file = runner.output / ("selected.json" if options.only else "results.json")
    save(
        results_file, {"seed": options.seed, "arguments": options.arguments, "unmutated": asdict(baseline), "mutants": records}
    )
    return 0


def run_variants(options: argparse.Namespace) -> int:
    names = list(dict.fromkeys(options.only or VARIANTS))
    if unknown := [name for name in names if name not in VARIANTS]:
        raise MeasurementError(f"unknown variant {unknown[0]}; choose from {', '.join(VARIANTS)}")
    runner = create_runner(options, "variants")
    targets = [Target(f"{name}-{run}", variant=name, seed=run) for name in names for run in range(1, options.runs + 1)]
    results = list(zip(targets, runner.run_all(targets), strict=True))

    verdicts = ["pass", "fail", "untested", "error", "timeout"]
    counts = Counter((target.variant, result.verdict) for target, result in results)
    print_table([["Variant", *verdicts], *([name, *(str(counts[name, verdict]) for verdict in verdicts)] for name in names)])
    for name in names:
        if counts[name, "fail"]:
            print(f"\n{name}: {VARIANTS[name].__doc__}\n  Legal by {VARIANTS[name].basis}")
        for target, result in results:
            if target.variant == name and result.failed:
                print(f"  FAIL in {target.name}: {', '.join(result.failed)}")
    failed = sum(result.verdict == "fail" for _, result in results)
    incomplete = sum(not result.has_verdict for _, result in results)
    print(f"\nFAIL in {failed} of {len(results)} runs; {incomplete} without a verdict")
    results_file = runner.output / ("selected.json" if options.only else "results.json")
    save(results_file, {"arguments": options.arguments, "runs": {target.name: asdict(result) for target, result in results}})
    return 1 if failed or incomplete else 0


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def absolute(text: str) -> Path:
    return Path(text).resolve()


def parse_options() -> argparse.Namespace:
    common, sampling, running = (argparse.ArgumentParser(add_help=False) for _ in range(3))
    common.add_argument("--sources", type=absolute, default=ROOT / "e2e/reference_portal", help="the portal's directory")
    common.add_argument("--out", type=absolute, default=ROOT / "target/mutation", help="directory for results and the cache")
    sampling.add_argument("--seed", type=int, default=1, help="seed for the order of the mutants (default: 1)")
    sampling.add_argument("--size", type=positive, default=40, help="visible mutants in a sample (default: 40)")
    running.add_argument("--loadgen", type=absolute, required=True, help="path of the loadgen binary")
    running.add_argument("--only", type=lambda text: text.split(","), help="mutant IDs or variant names, separated by commas")
    running.add_argument("--jobs", type=positive, default=4, help="checks to run at a time (default: 4)")
    running.add_argument("--timeout", type=positive, default=1800, help="seconds that one check may take (default: 1800)")
    running.add_argument("arguments", nargs="*", help="further arguments for loadgen, after --")

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(required=True)
    samples = commands.add_parser("samples", parents=[common, sampling], help="classify mutants and draw both samples")
    samples.add_argument("--list", choices=SAMPLES, help="print the mutants examined for this sample")
    samples.set_defaults(run=show_samples)
    mutants = commands.add_parser("mutants", parents=[common, sampling, running], help="check each mutant of a sample once")
    mutants.add_argument("--sample", choices=SAMPLES, default="learning", help="default: learning")
    mutants.set_defaults(run=run_mutants)
    listing = "\n\n".join(f"{name}: {variant.__doc__}\n  Legal by {variant.basis}" for name, variant in VARIANTS.items())
    variants = commands.add_parser(
        "variants",
        parents=[common, running],
        help="check the legal variants",
        epilog=listing,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    variants.add_argument("--runs", type=positive, default=5, help="checks of each variant (default: 5)")
    variants.set_defaults(run=run_variants)
    return parser.parse_args()


def main() -> int:
    options = parse_options()
    try:
        if not (options.sources / MUTATED_FILE).is_file():
            raise MeasurementError(f"--sources {options.sources} has no {MUTATED_FILE}")
        return int(options.run(options))
    except (MeasurementError, ReferenceMismatch, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
