"""The shipped portal scenarios pass against the reference portal."""

import json
import subprocess


def pytest_generate_tests(metafunc):
    names = ["enrollment-storm"]
    if metafunc.config.getoption("shipped"):
        loadgen = metafunc.config.getoption("binaries") / "loadgen"
        names = [it["name"] for it in json.loads(subprocess.check_output([loadgen, "list", "--json"])) if it["name"] != "soak"]
        # Check-in scenarios need a Manager.
        names = [name for name in names if b'protocol = "check-in"' not in subprocess.check_output([loadgen, "show", name])]
    metafunc.parametrize("name", names)


def test_shipped_scenario_passes(lab, name, pytestconfig):
    run = lab.run(name, "--agents", pytestconfig.getoption("agents"), *lab.reference().controlled)
    assert set(run.verdicts) == {"pass"}
    assert "ERROR" not in run.stderr
