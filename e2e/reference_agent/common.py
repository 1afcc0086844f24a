"""Settings, stored state and HTTP for both reference agents. They share no code with pbx-lab."""

import http.client
import json
import os
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = dict[str, Any]
STATE = Path(os.environ["LAB_DIR"]) / "state.json"


def planted(defect: str) -> bool:
    """Whether the command line names this defect."""
    return defect in sys.argv[1:]


def load() -> Json:
    state: Json = json.loads(STATE.read_text()) if STATE.exists() else {}
    return state


def save(state: Json) -> None:
    draft = STATE.with_suffix(".new")
    draft.write_text(json.dumps(state))
    draft.replace(STATE)


@dataclass
class Response:
    status: int  # 0 if no usable response arrived
    headers: dict[str, str]
    body: Json


def send(method: str, path: str, body: bytes, headers: dict[str, str]) -> Response:
    connection = http.client.HTTPSConnection(os.environ["LAB_URL"].removeprefix("https://"), timeout=30)
    try:
        connection.request(method, path, body or None, {"Content-Type": "application/json", **headers})
        response = connection.getresponse()
        received = {name.lower(): value for name, value in response.getheaders()}
        return Response(response.status, received, json.loads(response.read() or "{}"))
    except (OSError, ValueError, http.client.HTTPException) as error:
        print(f"{path}: {error}", file=sys.stderr)
        return Response(0, {}, {})
    finally:
        connection.close()
