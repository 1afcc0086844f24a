"""A proxy that gives a local portal a known capacity: each sync waits for one of a few slots, and holds it for a fixed time.

It prints its URL when it is ready. docs/testing.md compares the limits that follow from its options with those of a search.
"""

import argparse
import asyncio
import contextlib
import re
from dataclasses import dataclass


async def read_message(stream: asyncio.StreamReader) -> bytes:
    head = await stream.readuntil(b"\r\n\r\n")
    length = re.search(rb"(?im)^content-length: *(\d+)", head)
    return head + await stream.readexactly(int(length[1]) if length else 0)


@dataclass
class Proxy:
    upstream_port: int
    sync_ms: float
    per_agent_ms: float
    # The times at which the slots become free. With a semaphore, late timers would lower the capacity.
    free_at: list[float]
    enrolled: int = 0

    async def wait_for_slot(self) -> None:
        now = asyncio.get_running_loop().time()
        self.free_at.sort()
        self.free_at[0] = max(now, self.free_at[0]) + (self.sync_ms + self.per_agent_ms * self.enrolled) / 1000
        await asyncio.sleep(self.free_at[0] - now)

    async def serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        responses, portal = await asyncio.open_connection("127.0.0.1", self.upstream_port)
        with contextlib.closing(client), contextlib.closing(portal), contextlib.suppress(EOFError, ConnectionError):
            while request := await read_message(requests):
                path = request.split(b" ", 2)[1]
                if path.endswith(b"/enroll"):
                    self.enrolled += 1
                elif path.endswith(b"/sync"):
                    await self.wait_for_slot()
                portal.write(request)
                client.write(await read_message(responses))
                await client.drain()


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8480)
    parser.add_argument("--upstream-port", type=int, default=8470, help="the port of a portal without TLS")
    parser.add_argument("--slots", type=int, required=True)
    parser.add_argument("--sync-ms", type=float, default=0, help="the time of a sync")
    parser.add_argument("--per-agent-ms", type=float, default=0, help="the additional time of a sync for each enrolled agent")
    options = parser.parse_args()
    proxy = Proxy(options.upstream_port, options.sync_ms, options.per_agent_ms, [0.0] * options.slots)
    server = await asyncio.start_server(proxy.serve, "127.0.0.1", options.port, backlog=1024)
    print(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
