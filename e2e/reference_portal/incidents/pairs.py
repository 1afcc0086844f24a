"""Portals with two problems at once."""

import random
from itertools import combinations

from incidents.application import Application


class Pair(Application):
    """Each problem keeps its own state, and both follow one clock."""

    problems: tuple[type[Application], type[Application]]

    def __init__(self, speed: float) -> None:
        super().__init__(speed)
        self.parts = [problem(speed) for problem in self.problems]
        for part in self.parts:
            part.synced_at = self.synced_at

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        for part in self.parts:
            part.started_at = self.started_at
            part.nginx_pid = self.nginx_pid
            part.disturb(endpoint, agent, now)


def combine(first: type[Application], second: type[Application]) -> type[Application]:
    class Both(Pair):
        problems = (first, second)

    return Both


def of(problems: dict[str, type[Application]]) -> dict[str, type[Application]]:
    """Every pair of the problems that occur under `steady`, in a fixed random order."""
    names = sorted(name for name, problem in problems.items() if problem.scenario == Application.scenario)
    pairs = list(combinations(names, 2))
    random.Random(1).shuffle(pairs)
    return {f"{first}+{second}": combine(problems[first], problems[second]) for first, second in pairs}
