"""A Platform whose definition comes from a chart of its own add-on, which real Helm installs."""

import base64
import io
import json
import re
import tarfile

import pytest

from kube import CHARTS, SECRETS
from processes import until

pytestmark = pytest.mark.chained

TEMPO = "0.1"
DEFINITION = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: stacks.paas.example.com}
spec:
  group: paas.example.com
  scope: Cluster
  names: {kind: Platform, plural: stacks, singular: stack}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
          spec:
            type: object
            properties:
              components: {type: array, items: {type: string}}
              {{ .Values.field }}: {type: string}
"""
TEMPLATE = """
apiVersion: paas.example.com/v1
kind: Platform
metadata: {name: c-1}
spec: {components: [database], {{ options.field }}: set}
---
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: platform, namespace: kube-system}
spec:
  chartContent: CONTENT
  valuesContent: {{ options | tojson | tojson }}
---
apiVersion: v1
kind: Secret
metadata: {name: {{ secret_name }}, namespace: kube-system}
stringData: {values: original}
"""
PLATFORM = "/apis/paas.example.com/v1/stacks/c-1"
CHART, SECRET = f"{CHARTS}/platform", f"{SECRETS}/pbx-addon-platform"
REFUSAL = "refusing to remove the database"


@pytest.fixture(scope="module", autouse=True)
def release(lab):
    files = {"Chart.yaml": "{apiVersion: v2, name: platform, version: 1.0.0}", "templates/definition.yaml": DEFINITION}
    with io.BytesIO() as archive:
        with tarfile.open(fileobj=archive, mode="w:gz") as tar:
            for name, text in files.items():
                entry = tarfile.TarInfo(f"platform/{name}")
                entry.size = len(text)
                tar.addfile(entry, io.BytesIO(text.encode()))
        content = json.dumps(base64.b64encode(archive.getvalue()).decode())
    lab.desire(release=lab.publish([{"name": "platform", "template": TEMPLATE.replace("CONTENT", content)}]))


def report(server, **status):
    """The part of the Platform's controller."""
    generation = server.kube.get(PLATFORM)["metadata"]["generation"]
    server.kube.patch(f"{PLATFORM}/status", status={"observedGeneration": generation, **status})


def assert_kept(server, *paths):
    server.wait_for_syncs(3)
    for path in paths:
        assert "deletionTimestamp" not in server.kube.get(path)["metadata"], path


@pytest.mark.parametrize("field", ["first", "upgraded"])
def test_platform_follows_the_chart_that_defines_it(server, field):
    server.converge(addons=[{"name": "platform", "enabled": True, "options": {"field": field}}])
    until(lambda: field in server.kube.get(PLATFORM)["spec"])
    server.addon_reaches("platform", "applied")


def test_platform_without_an_inventory_is_kept(server):
    server.converge(addons=[{"name": "platform", "enabled": False}])
    until(lambda: server.kube.get(PLATFORM)["spec"] == {"components": []})
    report(server, conditions=[{"type": "Ready", "status": "False", "message": REFUSAL}])
    print(server.addon_reaches("platform", "failed", REFUSAL))
    assert_kept(server, PLATFORM, CHART, SECRET)
    report(server, conditions=[{"type": "Ready", "status": "True"}])
    server.addon_reaches("platform", "failed", "is kept: it has no status.inventory.entries")
    assert_kept(server, PLATFORM, CHART, SECRET)


def test_objects_go_in_reverse_order_after_the_command_in_the_message(server):
    kube = server.kube
    kube.patch(PLATFORM, metadata={"finalizers": ["example.com/controller"]})
    command = re.search("`kubectl (.*)`", server.addon_reaches("platform", "failed"))[1]
    server.kubectl(f"{command} --wait=false")
    server.addon_reaches("platform", "pending")
    assert_kept(server, CHART, SECRET)
    kube.patch(PLATFORM, metadata={"finalizers": None})
    until(lambda: not kube.get(SECRET))
    assert not kube.get(CHART)
    server.addon_reaches("platform", "removed")
