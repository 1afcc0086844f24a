"""Sends Bob five messages with a UTF-8 subject, by each way into Postfix, and checks where AUTH LOGIN is offered."""

import smtplib
import subprocess

MESSAGE = "From: ann@example.com\r\nSubject: Grüße\r\n\r\nhello\r\n".encode()


def connect(port: int) -> smtplib.SMTP:
    client = (smtplib.SMTP_SSL if port == 465 else smtplib.SMTP)(
        "127.0.0.1", port, "client.example.net", timeout=60
    )
    client.ehlo()
    if port != 465:
        assert not client.has_extn("auth")
        assert client.docmd("AUTH LOGIN")[0] >= 500
        client.starttls()
        client.ehlo()
    assert client.has_extn("auth") == (port != 25)
    return client


# Some servers send such addresses although SMTPUTF8 is not offered. They must not affect the next messages.
with connect(25) as smtp:
    smtp.command_encoding = "latin-1"
    smtp.mail("x@example.net")
    assert smtp.rcpt("bär@example.com")[0] >= 400
with connect(25) as smtp:
    smtp.command_encoding = "utf-8"
    smtp.sendmail("bär@example.net", "bob@example.com", MESSAGE)

for number in (25, 465, 587):
    with connect(number) as smtp:
        if number != 25:
            smtp.user, smtp.password = "ann@example.com", "secret"
            smtp.auth("LOGIN", smtp.auth_login, initial_response_ok=False)
        smtp.sendmail(
            "ann@example.com",
            "bob@example.com",
            MESSAGE,
            ["SMTPUTF8"] if smtp.has_extn("smtputf8") else [],
        )
subprocess.run(["/usr/sbin/sendmail", "bob@example.com"], input=MESSAGE, check=True)
