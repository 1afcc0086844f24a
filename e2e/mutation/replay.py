"""The fixed requests that decide whether a mutant is visible. They follow docs/protocol.md and docs/rules.md, not loadgen.

Each names the status that the protocol requires, which is checked on the unmutated portal.
"""

import json
from base64 import b64decode
from dataclasses import replace
from typing import Any

from client import AT, Client, encode

AWKWARD = "$$ & \"quoted\" 'x' \\ ü 秘密 \0 \n"
S3 = {"endpoint": "https://s3.example", "region": "r", "bucket": "b", "folder": "f", "access_key": "AK", "secret_key": AWKWARD}
ZERO_KEY = encode(bytes(32))
ONE_KEY = encode(b"\1" + bytes(31))
WEAK_KEYS = [(name, key) for name in ("signing_key", "sealing_key") for key in (ZERO_KEY, ONE_KEY)]
GROUP_ORDER = 2**252 + 27742317777372353535851937790883648493


def document(secret: str) -> dict[str, Any]:
    options = {"token": "not a secret", "replicas": 2, "nested": {"secret_key": [1, None, AWKWARD]}}
    return {
        "release": "2026.11.1",
        "agent_version": "1.4.0",
        "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 14, "ingress_mode": "bundled"},
        "maintenance_window": {"days": ["sat", "sun"], "start": "02:00", "duration_minutes": 120, "time_zone": "Europe/Berlin"},
        "secrets": {"hcloud_token": secret, "hcloud_network": "net", "s3": S3},
        "addons": [
            {"name": "a", "enabled": True, "options": options, "secret_options": {"password": secret, "long": "x" * 5000}},
            {"name": "b", "enabled": False, "options": {}, "secret_options": {}},
        ],
    }


def first_contact(client: Client) -> None:
    client.sync("first sync", 200, client.join("first", "n1"))


def enrollment(client: Client) -> None:
    agent = client.invite("enroll", "n1")
    client.enroll("unknown token", 401, agent, token="unknown")
    client.enroll("token of another cluster", 401, agent, "server_mismatch", "invalid_token", cluster_id="other")
    client.enroll("token of another node", 401, agent, "server_mismatch", "invalid_token", node_name="other")
    client.enroll("another boot image", 409, agent, boot_image_sha256="cd" * 32)
    client.enroll("enroll with protocol 0", 426, agent, protocol=0)
    for name, key in WEAK_KEYS:
        client.enroll(f"enroll with a {name} of small order", 400, agent, **{name: key})
    for name in (
        "protocol",
        "token",
        "cluster_id",
        "node_name",
        "server_id",
        "signing_key",
        "sealing_key",
        "boot_image_sha256",
    ):
        body = {field: value for field, value in agent.enrollment().items() if field != name}
        client.send(f"enroll without {name}", 400, agent, client.request(None, "enroll", body))
    agent = client.enroll("enroll after rejections, with an unknown field", 200, agent, unknown=[1])
    client.enroll("repeated enrollment", 200, agent)
    for name, key in agent.with_keys("other").public_keys().items():
        client.enroll(f"used token with another {name}", 401, agent, **{name: key})
    client.enroll("used token with another server ID", 401, agent, "token_used", "server_mismatch", server_id=43)
    second = client.invite("enroll", "n2")
    client.enroll("signing key of another agent", 409, second, signing_key=agent.public_keys()["signing_key"])
    second = client.enroll("second server", 200, second)
    client.enroll("token without an image", 200, client.invite("enroll-other", "n1", image=None))
    client.enroll("repeated enrollment after others", 200, agent)
    client.sync("sync after repeated enrollments", 200, agent)
    client.sync("sync of the second server", 200, second)


def routing(client: Client) -> None:
    agent = client.join("routing", "n1")
    unknown = ["", "other", "sync/", "SYNC", "syncs", "operations/events", "operations/a/b/events", "/agent/v2/sync", "/"]
    for route in unknown:
        client.call(f"unknown path {route!r}", 404, agent, route, client.report(agent))
    for route in ("enroll", "sync", "rotate-key", "operations/op/events"):
        client.call(f"GET {route}", 405, agent, route)
        client.send(f"PUT {route}", 405, agent, client.request(agent, route, {}, method="PUT"))
    client.call("POST manifest", 405, agent, "releases/1/manifest", {})
    for query in ("?", "?a=1", "?a=?"):
        client.call(f"query {query!r}", 400, agent, f"sync{query}", client.report(agent))
    for content_type, status in (("application/json; charset=utf-8", 200), ("text/plain", 415), (None, 415)):
        request = client.request(agent, "sync", client.report(agent))
        del request.headers["Content-Type"]
        if content_type:
            request.headers["Content-Type"] = content_type
        client.send(f"content type {content_type}", status, agent, request)


def bodies(client: Client) -> None:
    agent = client.join("bodies", "n1")
    text = json.dumps(client.report(agent))[:-1]
    for name, status, body in [
        ("empty body", 400, ""),
        ("invalid JSON", 400, text),
        ("array for an object", 400, "[]"),
        ("empty object", 400, "{}"),
        ("duplicate field", 400, text + ', "arch": "amd64"}'),
        ("nested duplicate field", 400, text + ', "x": {"a": 1, "a": 1}}'),
        ("unknown empty values", 200, text + ', "x": {}, "y": [], "z": null}'),
        ("body of 256 KiB", 200, (text + "}").ljust(256 * 1024)),
    ]:
        client.call(name, status, agent, "sync", body.encode())
    for depth, status in ((31, 200), (32, 200), (33, 400), (34, 400), (100, 400)):
        for opening, innermost, closing in (("[", "[]", "]"), ("[", "[1]", "]"), ('{"a":', '{"a":1}', "}")):
            body = f'{text}, "x": {opening * (depth - 2)}{innermost}{closing * (depth - 2)}}}'
            client.call(f"depth {depth} around {innermost}", status, agent, "sync", body.encode())
    client.sync("sync with protocol 0", 426, agent, protocol=0)
    client.sync("protocol as text", 400, agent, protocol="1")


def signatures(client: Client) -> None:
    agent, other = client.join("signatures", "n1"), client.join("signatures", "n2")
    for route, body in (("sync", client.report(agent)), ("rotate-key", agent.rotation(agent.with_keys("new")))):
        client.send(f"unsigned {route}", 401, agent, client.request(None, route, body))
    client.send("unsigned manifest request", 401, agent, client.request(None, "releases/1/manifest"))
    client.send("unsigned events", 401, agent, client.request(None, "operations/op/events", {"events": []}))
    client.sync("unknown agent", 401, replace(agent, id="agt_unknown"))
    client.sync("key of another agent", 401, replace(other, id=agent.id))
    for header in ("Pbx-Agent-Id", "Pbx-Timestamp", "Pbx-Signature"):
        request = client.request(agent, "sync", client.report(agent))
        request.headers[header] = request.headers[header]
        client.send(f"{header} twice", 401, agent, request)
        del request.headers[header]
        client.send(f"no {header}", 401, agent, request)
    request = client.request(agent, "sync", client.report(agent))
    signature = request.headers["Pbx-Signature"]
    raw = b64decode(signature)
    for name, value in {
        "empty": "",
        "short": encode(raw[:63]),
        "unpadded": signature.rstrip("="),
        "interrupted": f"{signature[:8]}!{signature[8:]}",
        "unreduced": encode(raw[:32] + (int.from_bytes(raw[32:], "little") + GROUP_ORDER).to_bytes(32, "little")),
    }.items():
        request.headers.replace_header("Pbx-Signature", value)
        client.send(f"{name} signature", 401, agent, request)
    request.headers.replace_header("Pbx-Signature", signature)
    client.send("changed body", 401, agent, replace(request, body=request.body + b" "))
    client.send("changed path", 401, agent, replace(request, path="/agent/v1/rotate-key"))
    request.headers.replace_header("Pbx-Timestamp", str(client.now + 1))
    client.send("changed timestamp", 401, agent, request)
    request.headers.replace_header("Pbx-Timestamp", str(client.now))
    client.send("valid request after its forgeries", 200, agent, request)


def clock_and_replay(client: Client) -> None:
    agent = client.join("clock", "n1")
    for offset in (-client.now, -3600, -62, -61, -60, -59, 59, 60, 61, 62, 3600):
        request = client.request(agent, "sync", client.report(agent), offset)
        client.send(f"timestamp off by {offset} s", 200 if abs(offset) <= 60 else 409, agent, request)
    client.send("wrong key and clock", 401, agent, client.request(agent.with_keys("wrong"), "sync", client.report(agent), 3600))
    start, request = client.now, client.request(agent, "sync", client.report(agent), 60)
    client.send("request to replay", 200, agent, request)
    for delay in (0, 1, 59, 61, 119, 120, 121, 300):
        client.now = start + delay
        client.send(f"replay after {delay} s", 400 if delay <= 120 else 409, agent, request)
        client.send("sync between replays", 200, agent, client.request(agent, "sync", client.report(agent)))


def documents(client: Client) -> None:
    agents = [client.join("documents", "n1"), client.join("documents", "n2"), client.join("documents-other", "n1")]
    for cluster, secret in (("documents", "first"), ("documents-other", "other"), ("documents", AWKWARD), ("documents", "")):
        client.control("PUT", f"/clusters/{cluster}/desired", document(secret))
        for agent in agents:
            client.sync(f"sync after a document for {cluster}", 200, agent, problems=[secret])
        for agent in agents:
            client.control("GET", f"/agents/{agent.id}")


def manifests(client: Client) -> None:
    agent, other = client.join("manifests", "n1"), client.join("manifests", "n2")
    for floor, version in enumerate(("2026.11.1", "2027.1.0-RC_1")):
        client.call("unknown release", 404, agent, f"releases/{version}/manifest")
        release = {
            "version": version,
            "created_at": AT,
            "floor": floor,
            "template_engine": "minijinja",
            "agent": {"version": "1.4.0", "artifacts": []},
            "image": {"k3s_version": "v1.34.3+k3s1", "artifacts": []},
            "addons": [{"name": "a", "requires": [], "conflicts": [], "template": AWKWARD}],
        }
        client.control("POST", "/releases", release)
        client.call("manifest", 200, agent, f"releases/{version}/manifest")
        client.send("same manifest in the same second", 200, other, client.request(other, f"releases/{version}/manifest"))


def queue(client: Client) -> None:
    first, second, stranger = client.join("queue", "n1"), client.join("queue", "n2"), client.join("queue-other", "n1")
    plan = [
        (first, "snapshot.save", {"name": "nightly"}, None, "succeeded"),
        (second, "s3.verify", S3, None, "failed"),
        (second, "diag.collect", {}, None, "refused"),
        (first, "future.kind", {"list": [1, AWKWARD]}, None, "unsupported"),
        (first, "diag.collect", {}, {"by": "owner", "at": AT, "text": AWKWARD}, "succeeded"),
        (second, "server.rejoin", {"server_url": "https://10.0.0.1:6443", "token": AWKWARD}, None, "succeeded"),
    ]
    operations = [client.queue("queue", kind, target.node, params, consent) for target, kind, params, consent, _ in plan]
    for operation, (target, kind, _, _, state) in zip(operations, plan, strict=True):
        for agent in (stranger, second, first, target):
            client.sync(f"sync of {agent.node} of {agent.cluster} while {kind} is open", 200, agent, leader=agent is first)
        final = {"sequence": 1, "state": state, "message": AWKWARD, "result": {"name": kind} if state == "succeeded" else None}
        for agent in (stranger, second if target is first else first):
            client.events("events from another agent", 404, agent, operation, final)
        client.control("GET", f"/operations/{operation}")
        client.events(f"final event {state}", 200, target, operation, final)
        client.control("GET", f"/operations/{operation}")
    client.sync("sync with an empty queue", 200, second, leader=True)
    client.queue("queue", "snapshot.save", None, {"name": "any"})
    for agent, leader in ((first, False), (second, True), (first, True), (second, False)):
        client.sync(f"operation without a target, {agent.node} with leader {leader}", 200, agent, leader=leader)


def events(client: Client) -> None:
    agent = client.join("events", "n1")
    operation = client.queue("events", "snapshot.save", "n1", {"name": "nightly"})
    client.sync("offer", 200, agent)

    def step(sequence: int, state: str = "started", **fields: Any) -> dict[str, Any]:
        return {"sequence": sequence, "step": "save", "state": state, **fields}

    client.events("events of an unknown operation", 404, agent, "op_unknown", step(1))
    client.call("no events field", 400, agent, f"operations/{operation}/events", {})
    final = {"sequence": 106, "step": None, "state": "succeeded", "result": {"name": "nightly", "size": 2**53 + 1}}
    for name, batch in {
        "empty batch": [],
        "first event": [step(1)],
        "repeated event with other content": [step(1, message="other")],
        "finished step": [step(2, "succeeded")],
        "overlapping batch": [step(2, "succeeded"), step(3), step(4, "failed", log_tail=["a", AWKWARD])],
        "100 events": [step(sequence) for sequence in range(5, 105)],
        "step and final event": [step(105, "succeeded"), final],
        "repeated final event with another state": [final | {"state": "failed", "result": None}],
    }.items():
        client.events(name, 200, agent, operation, *batch)
        client.control("GET", f"/operations/{operation}")
        client.sync(f"sync after: {name}", 200, agent)
    operation = client.queue("events", "snapshot.save", "n1", {"name": "second"})
    client.sync("second offer", 200, agent)
    client.events("gap before the first event", 200, agent, operation, step(2))
    client.events("gap in a batch", 200, agent, operation, step(1), step(2), step(4))
    client.events("filled gap", 200, agent, operation, step(3), step(4))


def rotation(client: Client) -> None:
    old, other = client.join("rotation", "n1"), client.join("rotation", "n2")
    client.control("PUT", "/clusters/rotation/desired", document("rotation"))
    client.queue("rotation", "s3.verify", "n1", S3)
    for name in ("second", "third"):
        new = old.with_keys(name)
        request = old.rotation(new)
        client.call("wrong proof", 400, old, "rotate-key", request | {"proof": other.rotation(new)["proof"]})
        client.call("rotation without a proof", 400, old, "rotate-key", new.public_keys())
        client.call("rotation to a registered key", 400, old, "rotate-key", old.rotation(other))
        for field, key in WEAK_KEYS:
            client.call(f"rotation to a {field} of small order", 400, old, "rotate-key", request | {field: key})
        client.sync("new key after rejected rotations", 401, new)
        client.call("rotation", 200, old, "rotate-key", request)
        client.sync("old key during the rotation", 200, old)
        client.sync("wrong key during the rotation", 401, old.with_keys("wrong"))
        client.call("rotation repeated with the old key", 200, old, "rotate-key", request)
        client.sync("first use of the new key", 200, new)
        client.sync("old key after the rotation", 401, old)
        client.call("rotation repeated with the new key", 200, new, "rotate-key", request)
        client.sync("new key again", 200, new)
        client.sync("another agent after the rotation", 200, other)
        old = new


def revocation(client: Client) -> None:
    agent, other = client.join("revocation", "n1"), client.join("revocation", "n2")
    operation = client.queue("revocation", "snapshot.save", "n1", {"name": "nightly"})
    client.sync("sync before the revocation", 200, agent)
    client.control("POST", f"/agents/{agent.id}/revoke")
    client.now += 5
    client.sync("revoked sync", 401, agent)
    client.sync("revoked agent with a wrong key", 401, agent.with_keys("wrong"))
    client.send("revoked agent with a wrong clock", 401, agent, client.request(agent, "sync", client.report(agent), 3600))
    client.call("revoked manifest request", 401, agent, "releases/2026.11.1/manifest")
    client.call("revoked rotation", 401, agent, "rotate-key", agent.rotation(agent.with_keys("new")))
    client.events("revoked events", 401, agent, operation, {"sequence": 1, "state": "failed"})
    client.enroll("token of a revoked agent", 401, agent)
    client.sync("another agent after the revocation", 200, other)


SECTIONS = (
    first_contact,
    enrollment,
    routing,
    bodies,
    signatures,
    clock_and_replay,
    documents,
    manifests,
    queue,
    events,
    rotation,
    revocation,
)
