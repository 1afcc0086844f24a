"""The scenario for a fleet size. It is the same for every cause."""

from dataclasses import dataclass

SYNC_INTERVAL_SECONDS = 30


@dataclass(frozen=True)
class Load:
    """A fleet that arrives at a constant rate, and then only syncs."""

    agents: int
    ramp_seconds = 40
    #: More would compete for two cores, and each would show the others' trends.
    portals_at_a_time = 4

    @property
    def seconds(self) -> int:
        """After the warm-up, the load is constant for twice as long as the ramp."""
        return self.warm_up_seconds + 2 * self.ramp_seconds

    @property
    def warm_up_seconds(self) -> int:
        return self.ramp_seconds + 5

    @property
    def tempo(self) -> float:
        """A small fleet is accelerated to ten syncs per second."""
        return min(1.0, self.agents / (10 * SYNC_INTERVAL_SECONDS))

    @property
    def syncs_per_second(self) -> float:
        """The demand of the whole fleet."""
        return self.agents / (SYNC_INTERVAL_SECONDS * self.tempo)

    @property
    def syncs(self) -> float:
        """The periodic syncs of a whole run."""
        return self.syncs_per_second * (self.seconds - self.ramp_seconds / 2)

    def scenario(self) -> str:
        return f"""
name = "syncs"
duration = "{self.seconds}s"
warm_up = "{self.warm_up_seconds}s"
portal.document = {{ release = "2026.11.1", agent_version = "1.4.0" }}

[[population]]
name = "nodes"
count = {self.agents}
tempo = {self.tempo}
arrival = {{ ramp = {{ over = "{self.ramp_seconds}s" }} }}
# Typical nodes would need up to 45 s until their first sync, which would leave little time at a constant load.
node = {{ boot_time = "1s", task_cost = "100ms" }}

[[expect]]
enrolled = {{ exactly = "all" }}

[[expect]]
share = {{ endpoint = "sync", outcome = "ok", at_least = 0.999 }}
"""
