"""Stands in for the mail's helper: a milter at the same place, with the same settings. Its links are no true ones, and it refuses
nobody who has unsubscribed."""

import json
import os

import Milter

with open("/opt/opensource-server/mail-helper/config.local.json") as file:
    SETTINGS = json.load(file)


class Helper(Milter.Base):
    def eom(self):
        link = SETTINGS["unsubscribe"]["baseUrl"] + "/u/" + SETTINGS["unsubscribe"]["keys"][0]["kid"]
        self.addheader("List-Unsubscribe", f"<{link}>")
        self.addheader("List-Unsubscribe-Post", "List-Unsubscribe=One-Click")
        return Milter.ACCEPT


os.umask(0o007)
Milter.factory = Helper
Milter.set_flags(Milter.ADDHDRS)
Milter.runmilter("mail-helper", SETTINGS["socket"], 60)
