"""Evaluates the runs of one fleet size: how often a cause gets its finding, and how often a healthy portal gets any."""

from statistics import median

from performance.causes import CONTROLS, PORTALS
from performance.trials import Run
from portal import Json


def kinds(finding: Json) -> list[str]:
    """The finding's kind, and then its alternative if it has one."""
    return [finding[field] for field in ("kind", "alternative") if finding.get(field)]


def has_right_finding(run: Run) -> bool:
    return any(PORTALS[run.trial.portal].finding in kinds(finding) for finding in run.findings)


def has_right_kind(run: Run) -> bool:
    return any(PORTALS[run.trial.portal].finding == finding["kind"] for finding in run.findings)


def has_other_finding(run: Run) -> bool:
    return any(PORTALS[run.trial.portal].finding not in kinds(finding) for finding in run.findings)


def slowdown(run: Run, controls: list[Run]) -> float:
    """The percentile that the cause raises, as a multiple of its median in the healthy runs."""
    percentile = PORTALS[run.trial.portal].percentile
    return run.sync_percentiles[percentile] / median(control.sync_percentiles[percentile] for control in controls)


def describe(run: Run) -> str:
    latencies = "  ".join(f"{name} {milliseconds:7.1f} ms" for name, milliseconds in run.sync_percentiles.items())
    findings = ", ".join(" or ".join(kinds(finding)) for finding in run.findings)
    line = f"{run.trial.name:22} {latencies}  {findings or 'no finding'}"
    return line if run.is_valid else f"{line}\n  {run.verdict}"


def share(label: str, selected: list[Run], runs: list[Run]) -> str:
    return f"{label}: {len(selected)} of {len(runs)}" + (f" ({100 * len(selected) / len(runs):.0f} %)" if runs else "")


def summarize(runs: list[Run]) -> list[str]:
    valid = [run for run in runs if run.is_valid]
    controls = [run for run in valid if run.trial.portal in CONTROLS]
    if not controls:
        return ["no healthy run is valid, so there is no latency to compare with"]
    causes = [run for run in valid if run.trial.portal not in CONTROLS]
    doubled = [run for run in causes if slowdown(run, controls) >= 2]
    right = [run for run in doubled if has_right_finding(run)]
    lines = [
        share("right finding where the latency at least doubled", right, doubled),
        share("  only as the alternative", [run for run in right if not has_right_kind(run)], doubled),
        share("a finding of another kind in those runs", [run for run in doubled if has_other_finding(run)], doubled),
        share("healthy runs with any finding", [run for run in controls if run.findings], controls),
    ]
    left_out = {
        "the latency did not double": [run for run in causes if run not in doubled],
        "the run did not measure the portal": [run for run in runs if not run.is_valid],
    }
    return lines + [
        f"left out, as {why}: {', '.join(run.trial.name for run in some)}" for why, some in left_out.items() if some
    ]
