"""The shipped portal scenarios pass against the reference portal."""

import json
import subprocess


def pytest_generate_tests(metafunc):
    names = ["enrollment-storm"]
    if metafunc.config.getoption("shipped"):
        listed = json.loads(subprocess.check_output([metafunc.config.getoption("binaries") / "loadgen", "list", "--json"]))
        # Scenarios for a Manager are the ones that cannot run in virtual time.
        names = [it["name"] for it in listed if it["virtual_time"] and it["name"] != "soak"]
    metafunc.parametrize("name", names)


def test_shipped_scenario_passes(lab, name, pytestconfig):
    run = lab.run(name, "--agents", pytestconfig.getoption("agents"), *lab.reference().controlled)
    assert set(run.verdicts) == {"pass"}
    assert "ERROR" not in run.stderr
