"""Evaluates whether a cause got its finding."""

from performance.causes import PORTALS
from performance.trials import Run
from portal import Json


def kinds(finding: Json) -> list[str]:
    """The finding's kind, and then its alternative if it has one."""
    return [finding[field] for field in ("kind", "alternative") if finding.get(field)]


def has_right_finding(run: Run) -> bool:
    return any(PORTALS[run.trial.portal].finding == finding["kind"] for finding in run.findings)


def describe(run: Run) -> str:
    latencies = "  ".join(f"{name} {milliseconds:7.1f} ms" for name, milliseconds in run.sync_percentiles.items())
    findings = ", ".join(" or ".join(kinds(finding)) for finding in run.findings)
    line = f"{run.trial.name:22} {latencies}  {findings or 'no finding'}"
    return line if run.is_valid else f"{line}\n  {run.verdict}"
