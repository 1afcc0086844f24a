"""Runs a shell command while an IMAP session and a submission are open, and prints how they continue."""

import imaplib
import smtplib
import subprocess
import sys

imap = imaplib.IMAP4_SSL("127.0.0.1", timeout=60)
imap.login("bob@example.com", "secret")
smtp = smtplib.SMTP_SSL("127.0.0.1", timeout=60)
smtp.login("ann@example.com", "secret")
smtp.mail("ann@example.com")
smtp.rcpt("bob@example.com")
subprocess.run(["sh", "-c", sys.argv[1]], check=True)
sys.stdout.write(f"{imap.select()[0]} {smtp.data(b'From: ann@example.com')[0]}")
smtp.quit()
