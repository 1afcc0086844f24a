"""A SOCKS5 proxy (RFC 1928 and 1929) that leads to one port on loopback, whatever the client asks for."""

import select
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer

NO_LOGIN, PASSWORD = 0, 2


@contextmanager
def socks5_proxy(target_port: int) -> Iterator[tuple[int, list[tuple[str, str]]]]:
    """Yields its port, and the credentials and the requested address of each connection. It accepts only host names."""
    connections: list[tuple[str, str]] = []

    class Handler(BaseRequestHandler):
        def read(self, count: int) -> bytes:
            return bytes(self.request.recv(count, socket.MSG_WAITALL))

        def read_field(self) -> bytes:
            return self.read(self.read(1)[0])

        def handle(self) -> None:
            assert self.read(1) == b"\5"
            method, login = PASSWORD if PASSWORD in self.read_field() else NO_LOGIN, b""
            self.request.sendall(bytes([5, method]))
            if method == PASSWORD:
                assert self.read(1) == b"\1"
                login = self.read_field() + b":" + self.read_field()
                self.request.sendall(b"\1\0")
            assert self.read(4) == b"\5\1\0\3"
            connections.append((login.decode(), f"{self.read_field().decode()}:{int.from_bytes(self.read(2))}"))
            with socket.create_connection(("127.0.0.1", target_port)) as target, suppress(OSError):
                self.request.sendall(b"\5\0\0\1" + bytes(6))
                peers = {self.request: target, target: self.request}
                while data := (source := select.select(list(peers), [], [])[0][0]).recv(65536):
                    peers[source].sendall(data)

    with ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_address[1], connections
        finally:
            server.shutdown()
