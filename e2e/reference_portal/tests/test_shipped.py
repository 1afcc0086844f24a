"""The shipped portal scenarios pass in a row against one instance of the reference portal."""

import json
from concurrent.futures import ThreadPoolExecutor

TOO_LONG = {"soak", "playground", "overnight"}


def portal_scenarios(lab):
    names = [it["name"] for it in json.loads(lab.call("loadgen", "list", "--json").stdout) if it["name"] not in TOO_LONG]
    return [name for name in names if 'protocol = "check-in"' not in lab.call("loadgen", "show", name).stdout]


def test_shipped_scenarios_pass(lab, pytestconfig):
    names = portal_scenarios(lab) if pytestconfig.getoption("shipped") else ["enrollment-storm"]
    target = [*lab.reference("--workers=3").controlled, "--agents", pytestconfig.getoption("agents")]
    target += ["--step-command", "deploy=sleep 5"]

    def problem(name):
        done = lab.call("loadgen", "run", name, f"--out={name}", *target)
        verdicts = {it["verdict"] for it in json.loads(lab.read(f"{name}/result.json"))["expectations"]}
        if done.returncode or verdicts != {"pass"} or "ERROR" in done.stderr:
            return f"{name}: {done.stdout.splitlines()[-1]}"

    # The last one restarts the portal, which would disturb the others.
    with ThreadPoolExecutor(pytestconfig.getoption("together")) as pool:
        problems = [*pool.map(problem, names[:-1]), problem(names[-1])]
    assert [it for it in problems if it] == []
