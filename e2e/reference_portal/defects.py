"""Variants of the reference portal with one deliberate defect each. The load generator must fail every one."""

import sqlite3

from nacl.public import PrivateKey
from nacl.signing import SigningKey

import store
from portal import Json, Portal, Problem, seal


class ClearSecret(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        response["desired"]["secrets"]["hcloud_token"] = "do-not-print-this"
        return response


class WrongSealingKey(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        other_key = store.encode(bytes(PrivateKey(bytes(32)).public_key))
        response["desired"]["secrets"].update(seal({"hcloud_token": "secret"}, other_key))
        return response


class UnreadableDocument(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        response["desired"]["host"]["snapshot_retention"] = "14"
        return response


class MisnamedDocument(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        response["desired_state"] = response.pop("desired")
        return response


class WrongReleaseKey(Portal):
    def manifest(self, version: str, key: SigningKey) -> Json:
        return super().manifest(version, SigningKey(bytes(32)))


class AcceptsAnyClock(Portal):
    def check_clock(self, at: int) -> None:
        pass


class IgnoresRevocation(Portal):
    def check_revocation(self, agent: sqlite3.Row) -> None:
        pass


class WithholdsOperations(Portal):
    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        return None


class StoresEventsTwice(Portal):
    def store_event(self, operation: str, event: Json) -> None:
        super().store_event(operation, event)
        super().store_event(operation, event)


class RejectsRepeatedEnrollment(Portal):
    def enroll(self, request: Json) -> Json:
        if self.one("SELECT agent FROM tokens WHERE token = ?", request["token"])[0]:
            raise Problem(401, "token_used", f"token {request['token']} was already used")
        return super().enroll(request)


DEFECTS: dict[str, type[Portal]] = {variant.__name__: variant for variant in Portal.__subclasses__()}
