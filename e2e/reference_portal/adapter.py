"""An example control adapter for `loadgen run --control`. To adapt it, replace the SQL with calls to your portal.

As a command:  --control 'cmd:python3 adapter.py DIRECTORY'
Over HTTP:     serve.py passes requests to `handle`.
"""

import json
import secrets
import sqlite3
import sys
from pathlib import Path
from typing import Any

import store

# Add "clean_up" to have each run delete its clusters.
CAPABILITIES = ["document", "operation", "release", "revoke", "report", "inspect"]


def has_cluster(db: sqlite3.Connection, cluster: str) -> bool:
    return db.execute("SELECT 1 FROM tokens WHERE cluster = ?", (cluster,)).fetchone() is not None


def handle(db: sqlite3.Connection, method: str, path: str, body: Any) -> tuple[int, Any]:
    """Performs one control call and returns its status and body."""
    match method, path.strip("/").split("/"):
        case "GET", ["capabilities"]:
            return 200, {"capabilities": CAPABILITIES}

        case "POST", ["tokens"]:
            token = {**body, "token": secrets.token_urlsafe(24)}
            created = not has_cluster(db, body["cluster_id"])
            db.execute(
                "INSERT INTO tokens (token, cluster, node, image) VALUES (?, ?, ?, ?)",
                (token["token"], body["cluster_id"], body["node_name"], body.get("boot_image_sha256")),
            )
            return 200, {"tokens": [token], "created": created}

        case "GET", ["clusters", cluster]:
            if not has_cluster(db, cluster):
                return 404, {"detail": "no such cluster"}
            # The third item of `used_with` is the server ID with which the agent enrolled.
            nodes = db.execute(
                "SELECT agents.node, json_extract(nullif(used_with, ''), '$[2]') FROM tokens JOIN agents ON agents.id = agent"
                " WHERE tokens.cluster = ? AND NOT revoked",
                (cluster,),
            )
            servers = [{"node_name": node, "server_id": server_id} for node, server_id in nodes]
            row = db.execute("SELECT document FROM documents WHERE cluster = ?", (cluster,)).fetchone()
            return 200, {"servers": servers, "document": row and json.loads(row["document"])}

        case "PUT", ["clusters", cluster, "desired"]:
            previous = db.execute("SELECT generation FROM documents WHERE cluster = ?", (cluster,)).fetchone()
            generation = previous[0] + 1 if previous else 1
            db.execute("REPLACE INTO documents VALUES (?, ?, ?)", (cluster, generation, json.dumps(body)))
            return 200, {"generation": generation}

        case "POST", ["clusters", cluster, "operations"]:
            operation = f"op_{secrets.token_hex(8)}"
            db.execute(
                "INSERT INTO operations (id, cluster, target, request) VALUES (?, ?, ?, ?)",
                (operation, cluster, body.get("target"), json.dumps(body)),
            )
            return 200, {"id": operation}

        case "GET", ["operations", operation]:
            row = db.execute("SELECT * FROM operations WHERE id = ?", (operation,)).fetchone()
            if row is None:
                return 404, {"detail": "no such operation"}
            events = db.execute("SELECT event FROM events WHERE operation = ?", (operation,))
            return 200, {
                "kind": json.loads(row["request"])["kind"],
                "state": row["state"],
                "result": json.loads(row["result"] or "null"),
                "events": [json.loads(event) for (event,) in events],
            }

        case "POST", ["releases"]:
            # This never replaces a release, so `inspect` needs no GET /releases/{version}.
            added = db.execute("INSERT OR IGNORE INTO releases VALUES (?, ?)", (body["version"], json.dumps(body))).rowcount
            return (200, {}) if added else (409, {"detail": "the release exists"})

        case "POST", ["agents", agent, "revoke"]:
            changed = db.execute("UPDATE agents SET revoked = 1 WHERE id = ?", (agent,)).rowcount
            return (200, {}) if changed else (404, {"detail": "no such agent"})

        case "GET", ["agents", agent]:
            row = db.execute("SELECT report FROM reports WHERE agent = ?", (agent,)).fetchone()
            return 200, {"last_report": row and json.loads(row["report"])}

        case "DELETE", ["clusters", cluster]:
            db.execute("DELETE FROM events WHERE operation IN (SELECT id FROM operations WHERE cluster = ?)", (cluster,))
            for table in ("tokens", "agents", "reports", "documents", "operations", "clusters"):
                db.execute(f"DELETE FROM {table} WHERE cluster = ?", (cluster,))
            return 200, {}

    return 404, {"detail": "no such call"}


def main() -> None:
    db = store.connect(Path(sys.argv[1]))
    for line in sys.stdin:
        request = json.loads(line)
        with db:
            status, body = handle(db, request["method"], request["path"], request["body"])
        print(json.dumps({"status": status, "body": body}), flush=True)


if __name__ == "__main__":
    main()
