"""Add-ons whose charts are installed by real Helm."""

import base64
import gzip
import io
import json
import re
import tarfile

import pytest

from controllers import LONG_AGO, define_helm
from klipper import PODS, revisions, serving_logs
from kube import CHARTS, JOBS, SECRETS
from processes import run, until

FILES = {
    "Chart.yaml": "{apiVersion: v2, name: app, version: 1.0.0}",
    # `pin` is left unquoted, so the API server rejects a string of digits and quotes it.
    "templates/deployment.yaml": """
{{- if .Values.reject }}{{ fail (printf "%q is not allowed" .Values.pin) }}{{ end }}
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  replicas: 1
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      containers:
      - name: app
        image: {{ .Values.image | default "first" }}
        env:
        - name: PIN
          value: {{ .Values.pin }}
""",
    "templates/hook.yaml": """
{{- if .Values.hook }}
apiVersion: v1
kind: Pod
metadata: {name: cleanup, annotations: {helm.sh/hook: pre-delete}}
spec: {restartPolicy: Never, containers: [{name: c, image: c}]}
{{- end }}
""",
}
TEMPLATE = """
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: app, namespace: kube-system}
spec:
  chartContent: CONTENT
  createNamespace: false
  backOffLimit: 2
  valuesContent: {{ options | tojson | tojson }}
  valuesSecrets: [{name: {{ secret_name }}, keys: [values.yaml]}]
---
apiVersion: v1
kind: Secret
metadata: {name: {{ secret_name }}, namespace: kube-system}
stringData:
  values.yaml: |
    pin: {{ secret_options.pin }}
"""
APP, JOB, DEPLOYMENT = f"{CHARTS}/app", f"{JOBS}/helm-install-app", "/apis/apps/v1/namespaces/kube-system/deployments/app"
ATTEMPTS = "pbx.io/helm-attempts"


@pytest.fixture(scope="module", autouse=True)
def release(lab, server):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w:gz") as tar:
        for name, text in FILES.items():
            entry = tarfile.TarInfo(f"app/{name}")
            entry.size = len(text)
            tar.addfile(entry, io.BytesIO(text.encode()))
    template = TEMPLATE.replace("CONTENT", base64.b64encode(archive.getvalue()).decode())
    lab.desire(release=lab.publish([{"name": "shop", "template": template}]))
    with serving_logs(server.kube, server.name):
        yield


def want(server, pin="harmless", enabled=True, **options):
    server.converge(addons=[{"name": "shop", "enabled": enabled, "options": options, "secret_options": {"pin": pin}}])


def deploy(server, image, **options):
    want(server, image=image, **options)
    until(lambda: server.kube.get(DEPLOYMENT)["spec"]["template"]["spec"]["containers"][0]["image"] == image)
    until(lambda: "completionTime" in server.kube.get(JOB)["status"])
    server.addon_reaches("shop", "applied")


def change_something_else(server):
    secrets = server.lab.document["secrets"]
    server.converge(secrets=secrets | {"hcloud_network": secrets["hcloud_network"] + "x"})


def helm(server, *arguments):
    return run("helm", f"--kubeconfig={server.root / 'admin.yaml'}", "--namespace=kube-system", *arguments)


def agent_log(server):
    return (server.root / "agent.log").read_text()


def is_exposed(server, secret):
    return secret in json.dumps([server.at_portal(), server.kube.get(APP)]) + agent_log(server)


def reported_states(server, change):
    """The states that the agent logs for the add-on because of a change. It logs each new state."""
    start = len(agent_log(server))
    change()
    server.wait_for_syncs(2)
    return set(re.findall(r"add-on shop: (\w+)", agent_log(server)[start:]))


def test_install_makes_one_revision_and_the_controllers_rewrite_is_no_hand_edit(server):
    deploy(server, "first")
    change_something_else(server)
    chart = server.kube.get(APP)
    assert (chart["metadata"]["generation"], chart["spec"]["timeout"]) == (1, "10m0s")
    assert [it["status"] for it in revisions(server.kube, "app")] == ["deployed"]
    events = [json.loads(line) for line in (server.root / "audit.log").read_text().splitlines()]
    writes = [it["objectRef"]["name"] for it in events if it["verb"] == "patch" and "dryRun" not in it["requestURI"]]
    assert writes.index("pbx-addon-shop") < writes.index("app"), "a Secret that follows its chart can cause a second revision"


def test_upgrade_passes_after_kubectl_scale(server):
    deploy(server, "first")
    server.kubectl("-n kube-system scale deployment app --replicas=3")
    deploy(server, "second")
    assert server.kube.get(DEPLOYMENT)["spec"]["replicas"] == 1


def test_secret_that_helm_quotes_is_redacted(server):
    kube, first, second = server.kube, "73914628", "55018273"
    want(server, pin=first)
    message = server.addon_reaches("shop", "failed", "waiting for retry")
    assert "expected string" in message and "[redacted]" in message
    assert first in helm(server, "history", "app"), "Helm itself quotes it"
    assert not is_exposed(server, first)

    # The pod is gone, so the error must now come from the revision's description.
    until(lambda: not kube.get(PODS)["items"])
    old = json.loads(kube.get(APP)["metadata"]["annotations"][ATTEMPTS])
    released = {"config": old["config"], "job": old["job"], "retries": 0, "error": f"Error: got {first}"}
    released["revision"] = int(revisions(kube, "app")[-1]["version"])
    server.running.close()
    kube.patch(APP, metadata={"annotations": {ATTEMPTS: json.dumps(released)}})
    server.restart_agent()
    until(lambda: 'Upgrade \\"app\\" failed' in kube.get(APP)["metadata"]["annotations"][ATTEMPTS])
    server.wait_for_syncs(2)
    assert not is_exposed(server, first)

    # Only the Secret changes. The last failed revision still quotes the previous value.
    before = revisions(kube, "app")[-1]["version"]
    want(server, pin=second)
    until(lambda: int(revisions(kube, "app")[-1]["version"]) > int(before))
    server.wait_for_syncs(2)
    server.addon_reaches("shop", "failed", "[redacted]")
    assert not is_exposed(server, first) and not is_exposed(server, second)


def test_failed_addon_stays_failed_until_helm_succeeds(server):
    kube = server.kube
    deploy(server, "third")
    want(server, pin='two "quoted" words', reject=True)
    until(lambda: kube.get(JOB)["status"]["conditions"][-1]["type"] == "Failed")
    message = server.addon_reaches("shop", "failed", "backoff limit")
    assert message.endswith("[redacted] is not allowed") and not is_exposed(server, "quoted")

    def change_document_and_retry():
        change_something_else(server)
        job = kube.get(JOB)
        kube.patch(
            f"{JOB}/status",
            status={"conditions": [it | {"lastTransitionTime": LONG_AGO} for it in job["status"]["conditions"]]},
        )
        until(lambda: kube.get(JOB)["metadata"]["uid"] != job["metadata"]["uid"])

    assert reported_states(server, change_document_and_retry) == {"failed"}
    deploy(server, "fourth")


def test_api_errors_and_diagnostics_are_redacted(server):
    kube, policies = server.kube, "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolic"
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["secrets"]}
    quote = "'cannot change ' + oldObject.data['values.yaml'] + ' to ' + object.data['values.yaml']"
    validation = {"expression": "object.metadata.name != 'pbx-addon-shop'", "messageExpression": quote}
    deploy(server, "fourth")
    kube.create(f"{policies}ies", "quote", spec={"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]})
    kube.create(f"{policies}ybindings", "quote", spec={"policyName": "quote", "validationActions": ["Deny"]})
    until(lambda: not kube.request("PATCH", f"{SECRETS}/pbx-addon-shop?dryRun=All", {}, "merge-patch+json").ok)
    want(server, pin="journal")
    message = server.addon_reaches("shop", "failed", "cannot change")
    kube.delete(f"{policies}ybindings/quote")
    assert message.endswith("cannot change [redacted] to [redacted]")

    # Under `--root` the logs are one fixed sentence, so the secret is a word of that sentence.
    bundle = gzip.decompress(base64.b64decode(server.succeeds("diag.collect")["bundle"]))
    assert bundle.count(b"has no [redacted] under --root") == 2


def test_failed_pre_delete_hook_is_a_failure_for_every_leader(server):
    kube = server.kube
    deploy(server, "fifth", hook=True)
    want(server, enabled=False)
    until(lambda: kube.patch(f"{PODS}/cleanup/status", status={"phase": "Failed"}))
    until(lambda: not kube.get(APP))
    assert revisions(kube, "app")[-1]["status"] == "uninstalling" and kube.get(DEPLOYMENT)
    server.addon_reaches("shop", "failed", "helm uninstall --no-hooks -n kube-system app")

    # Like a new leader, an agent that has lost its state has no record of the chart.
    server.running.close()
    for file in (server.root / "var/lib/pbx-agent").glob("state.json*"):
        file.unlink()
    assert "removed" not in reported_states(server, server.restart_agent)
    server.addon_reaches("shop", "failed", "cannot uninstall release app")

    helm(server, "uninstall", "--no-hooks", "app")
    server.addon_reaches("shop", "removed")
    assert not kube.get(DEPLOYMENT)


def test_older_helm_controller_gets_no_field_that_it_lacks(server):
    kube, crds = server.kube, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    want(server, enabled=False)
    server.addon_reaches("shop", "removed")
    kube.delete(f"{crds}/helmcharts.helm.cattle.io")
    until(lambda: not kube.get(f"{crds}/helmcharts.helm.cattle.io"))
    define_helm(kube, is_old=True)
    deploy(server, "sixth")
    assert "forceConflicts" not in kube.get(APP)["spec"]
