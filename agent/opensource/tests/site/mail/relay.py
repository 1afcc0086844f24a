"""A relay on port 465 that requires TLS and a password, and logs each envelope to /srv/relayed."""

import ssl
import threading

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult


def record(envelope):
    with open("/srv/relayed", "a") as log:
        for recipient in envelope.rcpt_tos:
            print(envelope.mail_from, recipient, file=log)


class Handler:
    async def handle_DATA(self, _server, session, envelope):
        if not session.authenticated:
            return "530 Authentication required"
        record(envelope)
        return "250 OK"


def authenticate(_server, _session, _envelope, _mechanism, login):
    return AuthResult(success=(login.login, login.password) == (b"site", b"relay secret"))


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("/etc/ssl/certs/example.com.crt", "/etc/ssl/private/example.com.key")
Controller(Handler(), "10.9.0.9", 465, ssl_context=context, authenticator=authenticate, auth_require_tls=False).start()
# This port offers a login, but no STARTTLS.
Controller(Handler(), "10.9.0.9", 587, authenticator=authenticate, auth_require_tls=False).start()
Controller(Handler(), "10.9.0.9", 588, tls_context=context, authenticator=authenticate).start()
threading.Event().wait()
