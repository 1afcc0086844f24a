"""The check of an incident against the access log accepts a true one, and notices each wrong field."""

import pytest

from incidents.access_log import Request
from incidents.witness import Witness

# Five agents sync in turn, one each second.
LOG = [Request(at + 0.5, 0.02, 502 if 20 <= at < 30 else 200, "sync", f"agt_{at % 5}", False) for at in range(60)]
MEASURED = {"symptom": {"status": 502}, "affected": 10, "agents": {"count": 5}, "normal": {"from_s": 30, "until_s": 60}}
TRUE = {
    "kind": "errors",
    "origin": "target",
    "periods": [{"from_s": 20, "until_s": 30}],
    "endpoints": ["sync"],
    "sent": 10,
    "errors": {"502": 10},
    "slow_ms": 250,
    "recovery": "recovered",
    "recovered_s": 35,
    "measured": MEASURED,
}


def test_true_incident_is_accepted():
    assert Witness(TRUE, LOG, 60, None).contradictions() == []


@pytest.mark.parametrize(
    ("change", "contradiction"),
    [
        ({"sent": 11}, "sent is 11"),
        ({"measured": MEASURED | {"affected": 9}}, "affected is 9"),
        ({"measured": MEASURED | {"agents": {"count": 4}}}, "agents is 4"),
        ({"measured": MEASURED | {"normal": {"from_s": 28, "until_s": 60}}}, "2 requests failed then"),
        ({"periods": [{"from_s": 10, "until_s": 30}], "sent": 20}, "no affected request near 10 s"),
        ({"every_s": 30}, "every_s is 30"),
        ({"recovered_s": 31}, "3 agents had no success by 31 s"),
        ({"recovery": "not_recovered"}, "every affected agent had a normal request"),
        ({"origin": "injected"}, "no fault was injected"),
    ],
)
def test_wrong_field_is_noticed(change, contradiction):
    [found] = Witness(TRUE | change, LOG, 60, None).contradictions()
    assert contradiction in found


def test_reconnect_after_a_failure_that_nginx_did_not_see_is_excused():
    log = [Request(at + 0.5, 0.02, 200, "sync", f"agt_{at % 5}", 20 <= at < 25) for at in range(60)]
    measured = {"symptom": {}, "affected": 4, "agents": {"count": 4}}
    periods = [{"from_s": 20, "until_s": 25}]
    incident = TRUE | {"kind": "reconnects", "periods": periods, "sent": 5, "recovery": "unknown", "measured": measured}
    assert len(Witness(incident, log, 60, None).contradictions()) == 2
    assert Witness(incident, log, 60, None, unlogged_failures=1).contradictions() == []
