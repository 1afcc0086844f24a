"""A relay that requires a password, except for one recipient. It logs envelopes, logins and TLS server names in /srv."""

import ssl
import threading

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult


def log_line(path: str, text: str | None) -> None:
    with open(path, "a") as log:
        print(text, file=log)


def tls_context(name: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(f"/srv/{name}.crt", f"/srv/{name}.key")
    context.sni_callback = lambda _socket, server_name, _context: log_line("/srv/server-names", server_name)
    return context


def record(envelope):
    with open("/srv/relayed", "a") as log:
        for recipient in envelope.rcpt_tos:
            print(envelope.mail_from, recipient, file=log)


class Handler:
    async def handle_DATA(self, _server, session, envelope):
        if not session.authenticated and envelope.rcpt_tos != ["open@example.net"]:
            return "530 Authentication required"
        record(envelope)
        return "250 OK"


def authenticate(_server, _session, _envelope, _mechanism, login):
    log_line("/srv/logins", login.login.decode())
    return AuthResult(success=(login.login, login.password) == (b"site", b"relay secret"))


context = tls_context("public")
Controller(Handler(), "10.9.0.9", 465, ssl_context=context, authenticator=authenticate, auth_require_tls=False).start()
# This port offers a login, but no STARTTLS.
Controller(Handler(), "10.9.0.9", 587, authenticator=authenticate, auth_require_tls=False).start()
Controller(Handler(), "10.9.0.9", 588, tls_context=context, authenticator=authenticate).start()
Controller(Handler(), "10.9.0.9", 589, tls_context=tls_context("private"), authenticator=authenticate).start()
threading.Event().wait()
