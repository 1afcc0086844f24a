"""The reference portal as a FastAPI application with its own paths and strict models. other-fields.toml is its dialect.

It serves plain HTTP on loopback, writes release.pub to DIRECTORY, and prints its URLs as one JSON line.
"""

import argparse
import json
import sqlite3
import threading
from collections.abc import Callable
from datetime import datetime
from email.message import Message
from pathlib import Path
from typing import Annotated, Any, Literal

import uvicorn
from fastapi import APIRouter, Depends, FastAPI, Query, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, ConfigDict

import adapter
import store
from portal import Json, Portal, Problem
from serve import address, listen, serve_json


class Strict(BaseModel):
    model_config = ConfigDict(extra="forbid")


class Keys(Strict):
    tenant: str
    signing_key: str
    sealing_key: str


class Enrollment(Keys):
    region: str
    protocol: int
    token: str
    cluster_id: str
    node_name: str
    server_id: int
    boot_image_sha256: str
    agent_version: str


class Rotation(Keys):
    proof: str


class Boot(Strict):
    image_sha256: str


class Report(Strict):
    tenant: str
    sent_at: datetime
    protocol: int
    sequence: int
    agent_version: str
    arch: str
    node_name: str
    boot: Boot
    k3s: Json
    leader: bool
    document: Json
    addons: list[Json]
    operation: Json | None
    update: Json
    restart_pending: bool
    clock_offset_ms: int
    keys_created_at: str
    last_error: Json | None


class Event(Strict):
    source: str
    sequence: int
    at: str
    step: str | None
    state: str
    message: str | None = None
    reason: str | None = None
    result: Json | None = None


class Events(Strict):
    tenant: str
    events: list[Event]


def require_version(api_version: Annotated[Literal["2027-01-01"], Query(alias="api-version")]) -> None:
    """Lets FastAPI reject a request without the query parameter."""


def create_app(directory: Path) -> FastAPI:
    db = store.connect(directory)
    portal = Portal(db)
    app = FastAPI()
    router = APIRouter(prefix="/agent/v1", dependencies=[Depends(require_version)])

    @app.exception_handler(Problem)
    def send_problem(_: Request, problem: Problem) -> JSONResponse:
        return JSONResponse(problem.body, problem.status, media_type="application/problem+json")

    async def signed(request: Request, agent_id: str | None, handle: Callable[[sqlite3.Row], Json]) -> Json:
        """Verifies the signature over the path, the query and the body as they were received."""
        headers = Message()
        for name, value in request.headers.items():
            headers[name] = value
        target = f"{request.scope['raw_path'].decode()}?{request.url.query}"
        body = await request.body()
        with store.transaction(directory, db):
            agent = portal.authenticate(request.method, target, headers, body)
            if agent_id not in (None, agent["id"]):
                raise Problem(404, "not_found", "the path names another agent")
            return handle(agent)

    @router.post("/clusters/{cluster_id}/agents")
    async def enroll(cluster_id: str, enrollment: Enrollment) -> Json:
        if cluster_id != enrollment.cluster_id:
            raise Problem(404, "not_found", "the path names another cluster")
        with store.transaction(directory, db):
            response = portal.enroll(enrollment.model_dump())
        with (directory / "regions.log").open("a", encoding="utf-8") as log:
            print(enrollment.region, file=log)
        return response

    @router.post("/agents/{agent_id}/sync")
    async def sync(agent_id: str, report: Report, request: Request) -> Json:
        return await signed(request, agent_id, lambda agent: portal.sync(agent, report.model_dump(mode="json")))

    @router.post("/agents/{agent_id}/operations/{operation}/events")
    async def events(agent_id: str, operation: str, batch: Events, request: Request) -> Json:
        return await signed(request, agent_id, lambda agent: portal.events(agent, operation, batch.model_dump()["events"]))

    @router.post("/agents/{agent_id}/keys")
    async def rotate(agent_id: str, rotation: Rotation, request: Request) -> Json:
        return await signed(request, agent_id, lambda agent: portal.rotate(agent, rotation.model_dump()))

    @router.get("/releases/{version}/manifest")
    async def manifest(version: str, request: Request) -> Json:
        return await signed(request, None, lambda _: portal.manifest(version, store.release_key(db)))

    app.include_router(router)
    return app


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="directory for the database and the release key")
    parser.add_argument("--port", type=int, default=8480, help="HTTP port for agents; 0 picks a free one")
    parser.add_argument("--control-port", type=int, default=8481, help="HTTP port of the control adapter")
    options = parser.parse_args()

    options.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    db = store.connect(options.directory)
    (options.directory / "release.pub").write_text(store.encode(bytes(store.release_key(db).verify_key)) + "\n")

    def control_api(method: str, path: str, _: Message, body: bytes) -> tuple[int, Any]:
        with store.transaction(options.directory, db):
            return adapter.handle(db, method, path, json.loads(body or b"null"))

    control = listen(options.control_port)
    listener = listen(options.port)
    threading.Thread(target=serve_json, args=(control, control_api), daemon=True).start()
    config = uvicorn.Config(create_app(options.directory), log_level="warning", timeout_keep_alive=75)
    print(json.dumps({"portal": f"http://{address(listener)}", "control": f"http://{address(control)}"}), flush=True)
    uvicorn.Server(config).run([listener])


if __name__ == "__main__":
    main()
