"""Settings, stored state and HTTP for both reference agents. They share no code with pbx-lab."""

import http.client
import json
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = dict[str, Any]
STATE = Path(os.environ["LAB_DIR"]) / "state.json"
TEMPO = float(os.environ["LAB_TEMPO"])
BODY_BYTES_MAX = 256 * 1024


def planted(defect: str) -> bool:
    """Whether the command line names this defect or legal variant."""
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
    timeout = None if planted("no-timeout") else max(30 * TEMPO, 8)
    connection = http.client.HTTPSConnection(os.environ["LAB_URL"].removeprefix("https://"), timeout=timeout)
    try:
        connection.request(method, path, body or None, {"Content-Type": "application/json", **headers})
        response = connection.getresponse()
        received = {name.lower(): value for name, value in response.getheaders()}
        data = response.read(BODY_BYTES_MAX)
        if response.length or response.read(1):
            raise ValueError("the body is incomplete or too large")
        content = json.loads(data or "{}")
        if not isinstance(content, dict) or (response.status == 200 and not content):
            raise ValueError("the body is not a JSON object with fields")
        return Response(response.status, received, content)
    except (OSError, ValueError, http.client.HTTPException) as error:
        if planted("crashes-on-html") and isinstance(error, json.JSONDecodeError):
            raise SystemExit(f"error: {error}") from error
        if planted("no-backoff-when-refused") and isinstance(error, ConnectionRefusedError):
            time.sleep(TEMPO)
            return send(method, path, body, headers)
        print(f"{path}: {error}", file=sys.stderr)
        return Response(0, {}, {})
    finally:
        connection.close()
