"""The Platform add-on, with API groups that the agent does not know."""

from contextlib import contextmanager

import pytest
from lab import Server

from kube import SECRETS
from processes import free_port, until

pytestmark = pytest.mark.chained

# The timeout of a request is not accelerated, and must fit into the deadline of its task.
TEMPO = "0.2"
SECRET = """
apiVersion: v1
kind: Secret
metadata: {name: {{ secret_name }}, namespace: kube-system}
stringData: {values: original}
"""
TEMPLATE = """---
apiVersion: {{ options.api }}
kind: Platform
metadata: {name: c-1}
spec: {{ options.spec | tojson }}
"""
API = "paas.example.com/v1beta1"
PLATFORM = f"/apis/{API}/stacks/c-1"
APPLICATIONS = "/apis/shop.example.org/v3/namespaces/default/apps"
CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
COMPONENTS = {"components": {"type": "array", "items": {"type": "string"}}}
INSTALLED = {"components": ["database"]}
LABELS = {"pbx.io/managed": "true", "pbx.io/addon": "platform"}


@pytest.fixture(scope="module", autouse=True)
def release(lab):
    addons = [{"name": name, "template": SECRET} for name in ("flux", "other")]
    lab.desire(release=lab.publish([*addons, {"name": "platform", "template": SECRET + TEMPLATE, "requires": ["flux"]}]))


def switch_on(server, api=API, spec=INSTALLED):
    platform = {"name": "platform", "enabled": True, "options": {"api": api, "spec": spec}}
    server.converge(addons=[platform, {"name": "flux", "enabled": True}])


def switch_off(server, other=False):
    """The template cannot be rendered then, because it has no options."""
    server.converge(addons=[{"name": name, "enabled": name == "other" and other} for name in ("platform", "flux", "other")])


@contextmanager
def unchanged(server, platform=PLATFORM):
    paths = [platform, f"{SECRETS}/pbx-addon-platform", f"{SECRETS}/pbx-addon-flux"]
    before = [server.kube.get(path) for path in paths]
    yield
    server.wait_for_syncs(2)
    assert [server.kube.get(path) for path in paths] == before


def add_version(kube, definition, version, **changes):
    versions = kube.get(f"{CRDS}/{definition}")["spec"]["versions"]
    kube.patch(f"{CRDS}/{definition}", spec={"versions": [*versions, versions[0] | {"storage": False} | version], **changes})


def test_missing_definition_or_version_is_named(server):
    switch_on(server, "paas.example.com/v9")
    server.addon_reaches("platform", "failed", "CustomResourceDefinition platforms.paas.example.com is not installed")
    server.kube.define(*API.split("/"), "Platform", COMPONENTS, "Cluster", "stacks")
    server.addon_reaches("platform", "failed", "paas.example.com/v9 has no cluster-wide Platform")


def test_platform_is_taken_over_only_with_the_labels(server):
    kube = server.kube
    kube.create(f"/apis/{API}/stacks", "c-1", apiVersion=API, kind="Platform", spec={"components": ["own"]})
    with unchanged(server):
        switch_on(server)
        server.addon_reaches("platform", "failed", "does not have the labels")
    kube.patch(PLATFORM, metadata={"labels": LABELS})
    server.addon_reaches("platform", "applied")
    assert kube.get(PLATFORM)["spec"] == INSTALLED


def test_platform_stays_in_its_group(server):
    kube, api = server.kube, "unrelated.example.net/v1"
    kube.define(*api.split("/"), "Platform", COMPONENTS, "Cluster")
    until(lambda: kube.create(f"/apis/{api}/platforms", "c-1", apiVersion=api, kind="Platform", spec=INSTALLED))
    with unchanged(server):
        switch_on(server, api)
        server.addon_reaches("platform", "failed", "from API group paas.example.com to unrelated.example.net")


def test_application_of_any_group_prevents_the_removal(server):
    kube = server.kube
    # The group's preferred version has no applications.
    kube.define("shop.example.org", "v4", "Basket", {})
    kube.define("shop.example.org", "v3", "SaaSApplication", {}, plural="apps")
    kube.define("empty.example.org", "v1", "SaaSApplication", {})
    until(lambda: kube.create(APPLICATIONS, "blog", apiVersion="shop.example.org/v3", kind="SaaSApplication"))
    with unchanged(server):
        switch_off(server)
        server.addon_reaches("platform", "failed", "SaaSApplications exist: default/blog;")


def test_application_that_is_being_deleted_is_awaited(server):
    kube, leaving = server.kube, f"{APPLICATIONS}/leaving"
    application = {"apiVersion": "shop.example.org/v3", "kind": "SaaSApplication"}
    kube.create(APPLICATIONS, "leaving", {"finalizers": ["example.org/slow"]}, **application)
    with unchanged(server):
        kube.delete(leaving)
        server.addon_reaches("platform", "failed", "SaaSApplications exist: default/blog, default/leaving;")
        kube.delete(f"{APPLICATIONS}/blog")
        server.addon_reaches("platform", "pending", "deletion of the SaaSApplications default/leaving")
        kube.create(APPLICATIONS, "blog", **application)
        kube.patch(leaving, metadata={"finalizers": None})


def test_failed_discovery_removes_nothing_and_holds_up_no_other_addon(server):
    kube, services = server.kube, "/apis/apiregistration.k8s.io/v1/apiservices"
    spec = {"group": "down.example.org", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1}
    with unchanged(server):
        kube.create(services, "v1.down.example.org", spec=spec | {"service": {"namespace": "default", "name": "missing"}})
        server.addon_reaches("platform", "failed", "API discovery fails for down.example.org/v1")
        kube.delete(f"{APPLICATIONS}/blog")
        switch_off(server, other=True)
        server.addon_reaches("other", "applied")
        switch_off(server)
        server.addon_reaches("other", "removed")
    switch_on(server)
    server.addon_reaches("platform", "applied")
    kube.delete(f"{services}/v1.down.example.org")


def test_platform_that_cannot_be_listed_is_not_taken_for_removed(server):
    kube = server.kube
    webhook = {"conversionReviewVersions": ["v1"], "clientConfig": {"url": f"https://127.0.0.1:{free_port()}/"}}
    # The preferred version from now on. It lacks the components, so the later tests need the template's version.
    version = {"name": "v1", "schema": {"openAPIV3Schema": {"type": "object"}}}
    with unchanged(server):
        add_version(kube, "stacks.paas.example.com", version, conversion={"strategy": "Webhook", "webhook": webhook})
        until(lambda: kube.get("/apis/paas.example.com/v1"))
        switch_off(server)
        server.addon_reaches("platform", "failed", "cannot list stacks.paas.example.com")
    switch_on(server)
    kube.patch(f"{CRDS}/stacks.paas.example.com", spec={"conversion": {"strategy": "None", "webhook": None}})
    server.addon_reaches("platform", "applied")


def test_platform_that_has_lost_a_label_is_not_removed(server):
    server.kube.patch(PLATFORM, metadata={"labels": {"pbx.io/managed": None}})
    with unchanged(server):
        switch_off(server)
        server.addon_reaches("platform", "failed", "does not have the labels")


def test_platform_is_removed_in_two_steps(server):
    kube = server.kube
    server.restart_agent()
    kube.patch(PLATFORM, metadata={"labels": LABELS})
    server.addon_reaches("platform", "pending", "Flux")
    assert kube.get(PLATFORM)["spec"] == {"components": []}
    generation = kube.get(PLATFORM)["metadata"]["generation"]

    def report_status(reason, entries):
        conditions = [
            {"type": "Reconciling", "status": "True", "reason": "Progressing"},
            {"type": "Ready", "status": "False", "reason": reason, "message": reason},
        ]
        status = {"observedGeneration": generation, "inventory": {"entries": entries}}
        kube.patch(f"{PLATFORM}/status", status=status | {"conditions": conditions if reason else []})

    report_status("PruneFailed", [{"id": "database"}])
    server.addon_reaches("platform", "failed", "its controller reports: PruneFailed")
    report_status("Progressing", [{"id": "database"}])
    assert "kubectl" not in server.addon_reaches("platform", "pending", "Flux")
    report_status(None, [])
    for name in ("platform", "flux"):
        server.addon_reaches(name, "removed")
    assert not kube.get(PLATFORM)
    assert kube.get("/apis/unrelated.example.net/v1/platforms/c-1")["spec"] == INSTALLED


def test_removed_platform_stays_removed_after_a_restart_while_another_api_is_down(server: Server) -> None:
    kube, services = server.kube, "/apis/apiregistration.k8s.io/v1/apiservices"
    spec = {"group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 1, "versionPriority": 1}
    kube.create(services, "v1beta1.metrics.k8s.io", spec=spec | {"service": {"namespace": "default", "name": "missing"}})
    until(lambda: "ServiceNotFound" in str(kube.get(f"{services}/v1beta1.metrics.k8s.io")["status"]))
    server.restart_agent()
    # The portal has the new process's report once this add-on has changed.
    switch_off(server, other=True)
    server.addon_reaches("other", "applied")
    for name in ("platform", "flux"):
        server.addon_reaches(name, "removed")
    kube.delete(f"{services}/v1beta1.metrics.k8s.io")


def test_platform_with_another_schema_is_not_taken_for_empty(server):
    kube, api = server.kube, "profiles.example.com/v1"
    platform = f"/apis/{api}/platforms/c-1"
    kube.define(*api.split("/"), "Platform", {"profile": {"type": "string"}}, "Cluster")
    switch_on(server, api, {"profile": "full"})
    server.addon_reaches("platform", "applied")
    kube.patch(f"{platform}/status", status={"observedGeneration": 1})
    with unchanged(server, platform):
        switch_off(server)
        server.addon_reaches("platform", "failed", ".spec.components")
