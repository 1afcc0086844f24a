"""Loads a copy of the reference portal, and responds as it does behind serve.py and nginx."""

import importlib.util
import json
import sys
from dataclasses import dataclass, field
from email.message import Message
from pathlib import Path
from typing import Any

BODY_LIMIT = 256 * 1024


@dataclass
class Request:
    method: str
    path: str
    headers: Message
    body: bytes


@dataclass
class Response:
    status: int
    body: Any
    headers: dict[str, str] = field(default_factory=dict)


def problem(status: int, code: str, detail: str) -> Response:
    return Response(status, {"type": "about:blank", "title": code, "status": status, "code": code, "detail": detail})


def load(directory: Path, name: str) -> Any:
    """Imports a module from `directory`, in place of any earlier copy."""
    spec = importlib.util.spec_from_file_location(name, directory / f"{name}.py")
    assert spec and spec.loader
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


class Instance:
    """A portal with its adapter and a new database in `directory`. The caller serializes requests."""

    def __init__(self, directory: Path) -> None:
        self.store = load(directory, "store")
        self.module = load(directory, "portal")
        self.adapter = load(directory, "adapter")
        self.db = self.store.connect(directory)
        self.portal = self.module.Portal(self.db)
        self.release_key = bytes(self.store.release_key(self.db).verify_key)

    def agent(self, request: Request) -> Response:
        if len(request.body) > BODY_LIMIT:
            return problem(413, "body_too_large", "the body is larger than 256 KiB")
        try:
            status, body = self.dispatch(request)
            return Response(int(status), json.loads(json.dumps(body)))
        except Exception as error:
            # serve.py drops the connection, which nginx reports as 502.
            return Response(502, {"detail": repr(error)})

    def dispatch(self, request: Request) -> tuple[Any, Any]:
        try:
            with self.db:
                return 200, self.portal.handle(request.method, request.path, request.headers, request.body)
        except self.module.Problem as error:
            return error.status, error.body
        except (KeyError, TypeError, ValueError) as error:
            return 400, self.module.Problem(400, "invalid_request", repr(error)).body

    def control(self, request: Request) -> Response:
        try:
            with self.db:
                return Response(*self.adapter.handle(self.db, request.method, request.path, json.loads(request.body or "null")))
        except (KeyError, TypeError, ValueError) as error:
            return problem(400, "invalid_request", repr(error))
        except Exception as error:
            return Response(502, {"detail": repr(error)})
