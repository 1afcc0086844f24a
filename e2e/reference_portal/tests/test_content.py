"""`loadgen run` against portals that deliver in time, but with the wrong content."""

import pytest
from test_conformance import check, edited_portal
from test_external import CONVERGED, ENROLLED, RESULTS, SAVE, control, scenario, tokens

ADDON = 'addons = [{ name = "cert-manager", secret_options = { acme_key = "do-not-print-this" } }]'
DOCUMENT = f'portal.document = {{ release = "2026.11.1", agent_version = "1.4.0", {ADDON} }}'
UPDATE = 'at = "3s", do.set_document = { release = "2026.11.1", agent_version = "1.4.0" }'
SAVE_ONE = SAVE.replace("} }", "}, share = 0.25 }")
SAVE_AT_LAST = SAVE.replace("} }", '}, target = "last" }')
CONTENT_INVARIANTS = {14, 15, 16, 17}


def run(lab, options, steps=(), expect=(ENROLLED,), exits=6, servers=1):
    text = scenario(expect, steps, DOCUMENT, seconds=10) + f"servers_per_cluster = {servers}\n"
    done = lab.run(text, *options, exits=exits)
    output = done.stdout + done.stderr + lab.read("out/result.json") + lab.read("out/report.html")
    assert "do-not-print-this" not in output and "canary-" not in output and "made-up-" not in output
    done.unchecked = [note for note in done.result["notes"] if note.startswith("unchecked: ")]
    done.checked = {it["number"] for it in done.result["referees"] if it["judged"]} & CONTENT_INVARIANTS
    return done


@pytest.mark.parametrize(
    ("defect", "steps", "cause"),
    [
        ("OtherClustersDocument", [], "generation 1: secrets.hcloud_token belongs to cluster clu_nodes-"),
        ("OtherClustersSecrets", [], "generation 1: secrets.s3.secret_key belongs to cluster clu_nodes-"),
        ("OtherClustersEnrollment", [], "secrets.hcloud_token in its enrollment belongs to cluster clu_nodes-"),
        ("OldContent", [UPDATE], "generation 2 has the content of generation 1: secrets.hcloud_token has another value"),
        ("DropsAddons", [], "generation 1 differs from the document that was set: addons.cert-manager is missing"),
        ("LaggingReplica", [UPDATE], "received generation 1 after 2"),
        ("OffersToEveryCluster", [SAVE_ONE], "belongs to cluster clu_nodes-"),
        ("ChangesParameters", [SAVE], "differs from the queued operation: params.name has another value"),
        ("DropsProgress", [SAVE], "the portal acknowledged event 1, but has not stored it"),
        ("ForgetsOperations", [SAVE], "but no longer knows it"),
    ],
)
def test_wrong_content_fails_with_agent_and_cause(lab, defect, steps, cause):
    verdict = run(lab, lab.reference("--defect", defect).controlled, steps).verdict
    assert verdict.startswith("FAIL") and cause in verdict and " of cluster clu_nodes-" in verdict


def with_options(at, options):
    addons = f'addons = [{{ name = "cert-manager", options = {{ {options} }} }}]'
    return UPDATE.replace("3s", at).replace(" }", f", {addons} }}")


DRAIN = 'at = "2s", do.operation = { kind = "node.drain", params = { node = "absent" } }'


@pytest.mark.parametrize(
    ("defect", "steps", "cause"),
    [
        ("SharedJoinToken", [], "enrollment: k3s.token was also sent to cluster clu_nodes-"),
        ("JoinTokenPerServer", [], "the k3s join tokens differ from those for nodes-"),
        ("OtherTenantsAddon", [], "secret_options.key was also sent to cluster clu_nodes-"),
        ("LeaksInExtraField", [], "sync.debug.join has a secret of cluster clu_nodes-"),
        ("MergesOptions", [with_options("0s", "replicas = 3"), with_options("6s", "")], "options.replicas was removed"),
        ("AddsForce", [DRAIN], "params.force was added, which changes its effect"),
        ("IgnoresRevocation", ['at = "4s", do.revoke = { share = 0.5 }'], "the portal accepted its sync request"),
        ("KeepsFirstReport", [], "the portal acknowledged a sync report, but its stored"),
        ("TruncatesEventText", [DRAIN], "but stored another message"),
    ],
)
def test_a_defect_behind_three_workers_fails_with_its_cause(lab, defect, steps, cause):
    assert cause in run(lab, lab.reference("--workers=3", "--defect", defect).controlled, steps, servers=2).verdict


def test_another_clusters_secret_is_recognized_across_shards(lab):
    done = run(lab, [*lab.reference("--defect=OtherClustersSecrets").controlled, "--shards=2"])
    assert [it["breaches"] for it in done.result["referees"] if it["number"] == 14] == [3]


def test_an_operation_at_the_wrong_server_fails(lab):
    done = run(lab, lab.reference("--defect=IgnoresTheTarget").controlled, [SAVE_AT_LAST], servers=4)
    assert "was queued for the target nodes-4" in done.verdict


def test_dropped_results_did_not_reach_the_portal(lab):
    done = run(lab, lab.reference("--defect=DropsResults").controlled, [SAVE], [RESULTS])
    assert "the portal acknowledged the result, but its stored result is missing" in done.verdict
    assert done.verdicts == ["fail"]


def test_an_operation_that_is_never_stored_is_the_portals_failure(lab):
    portal = edited_portal(lab, 'return 200, {"id": operation}', 'db.rollback(); return 200, {"id": operation}')
    assert "but no longer knows it" in run(lab, portal.controlled, [SAVE]).verdict


def test_events_that_a_restart_loses_fail_although_agents_rebuild_them(lab):
    restart = 'once.requests = { endpoint = "events", count = 4 }, do.restart_portal = { with_data = true }'
    text = scenario([ENROLLED], [SAVE, restart], seconds=35).replace('"20ms"', '"20ms", step_cost.save = "2m"')
    done = lab.run(text, *lab.reference("--defect=RequeuesAtStart").controlled, exits=6)
    assert "acknowledged events were lost" in done.verdict


def test_a_placeholder_is_not_a_secret(lab):
    fields = 'dict.fromkeys(["region", "bucket", "folder", "access_key", "secret_key"], "not-configured")'
    target = edited_portal(lab, 'f"made-up-secret-{secret}"}', f"None, **{fields}}}").controlled
    check(lab, *target, "--case=secret-owners", exits=0)
    lab.run(scenario([ENROLLED], seconds=3), *target)


def test_a_portal_may_add_defaults_and_fields(lab):
    defaults = """
        if desired:
            desired.update(tenant="acme", served_at=time.time())
            desired["secrets"]["hcloud_network"] = "default"
            desired["addons"].insert(0, {"name": "metrics", "enabled": False, "options": {}, "secret_options": {}})
        return {"portal_time": timestamp(), "desired\""""
    portal = edited_portal(lab, '\n        return {"portal_time": timestamp(), "desired"', defaults)
    done = run(lab, portal.controlled, [UPDATE, SAVE], [CONVERGED, RESULTS], exits=0)
    assert (done.verdict, done.unchecked, done.checked) == ("PASS 2 expectations passed", [], CONTENT_INVARIANTS)


@pytest.mark.parametrize(("hidden", "exits"), [(["events"], 0), (["events", "result"], 5)])
def test_fields_that_the_adapter_omits_are_unchecked(lab, hidden, exits):
    options = lab.reference().controlled
    renames = ";".join(f'/last_report/!s/"{name}"/"hidden"/g' for name in hidden)
    options[-1] = f"{lab.command_adapter} | sed -u '{renames}'"
    done = run(lab, options, [SAVE], [RESULTS], exits=exits)
    assert [note.split("has no ")[1] for note in done.unchecked] == [f"`{name}`" for name in hidden]


def with_documents(lab, *defect):
    """Tokens of clusters that have a document from an earlier run."""
    portal = lab.reference(*defect)
    options = tokens(lab, portal)
    lab.write("first.toml", scenario([ENROLLED], seconds=1))
    lab.call("loadgen", "run", "first.toml", *options, "--out=first", "--control", portal.control)
    return portal, options


def test_without_control_the_run_says_what_it_cannot_check(lab):
    portal, options = with_documents(lab)
    control(portal.control, "POST", "/clusters/c1/operations", {"kind": "snapshot.save", "params": {"name": "nightly"}})
    done = run(lab, options, exits=0)
    assert done.checked == {15, 16}
    assert len(done.unchecked) == 2 and all("--control" in note for note in done.unchecked)
    assert "not all content was checked" in done.verdict


@pytest.mark.parametrize(
    ("defect", "cause"),
    [("OtherClustersSecrets", "secret_key belongs to cluster c"), ("WrongSealingKey", "the agent cannot decrypt")],
)
def test_wrong_secrets_fail_without_control_or_release_key(lab, defect, cause):
    assert cause in run(lab, with_documents(lab, "--defect", defect)[1]).verdict


def test_each_sync_with_a_wrong_document_counts_in_an_incident(lab):
    done = run(lab, lab.reference("--defect=DropsAddons").controlled)
    [incident] = [it for it in done.result["details"]["incidents"] if it["kind"] == "wrong_content"]
    assert incident["row"]["what"] == "wrong document: addons.cert-manager is missing"
    assert incident["measured"]["affected"] == incident["sent"] > incident["measured"]["agents"]["count"] > 1
    assert " WRONG documents" in done.stderr
    assert "addons.cert-manager is missing" in done.stdout.splitlines()[-1]
