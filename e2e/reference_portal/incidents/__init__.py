"""Portals that misbehave over time, and the check of a run's incidents against the access log of nginx."""
