"""One run of a check-in agent: `check_in.py [DEFECT]`."""

import json
import os
import time

from common import Json, load, planted, save, send


def report(state: Json) -> Json:
    site = os.environ["LAB_SITE_ID"]
    return {
        "siteId": site if planted("site-as-text") else int(site),
        "hostname": os.environ["LAB_NODE"],
        "currentTime": int(time.time() * (1000 if planted("milliseconds") else 1)),
        "ipv4Address": None,
        **({"agentVersion": "1.4.0"} if planted("extra-field") else {}),
        "servcies" if planted("misspelled") else "services": {
            "nginx": {"state": "active", "lastApply": state.get("result", "unknown")}
        },
    }


def main() -> None:
    state = {} if planted("forgets-etag") else load()
    for _ in range(50 if planted("no-run-limit") else 6):
        headers = {} if planted("no-key") else {"Authorization": f"Bearer {os.environ['LAB_API_KEY']}"}
        if tag := state.get("tag"):
            headers["If-None-Match"] = tag.removeprefix("W/") if planted("strips-weak") else tag
        response = send("POST", "/api/v1/agents", json.dumps(report(state)).encode(), headers)
        if response.status == 304 and planted("ignores-304"):
            continue
        if response.status != 200 or "etag" not in response.headers:
            return
        state = {"tag": response.headers["etag"], "result": "unknown" if planted("no-result") else "success"}
        save(state)
        if planted("no-report"):
            return


if __name__ == "__main__":
    main()
