"""Centrifugo's Redis engine: delivery, history, presence and idempotency keys, with one channel per ID."""

import http.client
import json
import os
import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import daemon


def post(path, **body):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    connection.request("POST", path, json.dumps(body), {"Connection": "close"})
    return connection.getresponse()


def api(method, **arguments):
    reply = json.load(post(f"/api/{method}", **arguments))
    assert "error" not in reply, (method, arguments, reply)
    return reply["result"]


def history(channel):
    return api("history", channel=channel, limit=10).get("publications")


centrifugo, port = Path(os.environ["CACHE"], "centrifugo"), daemon.free_port()
room = {"name": "room", "presence": True, "history_size": 10, "history_ttl": "1h", "allow_subscribe_for_client": True}
config = {
    "http_server": {"address": "127.0.0.1", "port": port},
    "http_api": {"insecure": True},
    "client": {"insecure": True},
    "uni_http_stream": {"enabled": True},
    "usage_stats": {"disabled": True},
    "log": {"level": "warn"},
    "engine": {"type": "redis", "redis": {"address": os.environ["ADDR"]}},
    "channel": {"namespaces": [room]},
}
Path("config.json").write_text(json.dumps(config))
daemon.start([centrifugo], port)

print(re.search(r"\tmod\t\S+\tv(\S+)", subprocess.check_output(["go", "version", "-m", centrifugo], text=True))[1])
for n in map(int, sys.stdin):
    channel, earlier = f"room:{n}", f"room:{n // 2}"
    with closing(post("/connection/uni_http_stream", subs={channel: {}})) as stream:
        messages = filter(None, map(json.loads, stream))  # pings are empty
        assert channel in next(messages)["connect"]["subs"]
        offsets = [api("publish", channel=channel, data=n, idempotency_key=f"order-{n}")["offset"] for _ in range(2)]
        assert offsets == [1, 1], "a repeated publication was not dropped"
        delivered, present = next(messages)["pub"], api("presence_stats", channel=channel)
    api("publish", channel=earlier, data=n)
    print(delivered["data"], delivered["offset"], present, history(earlier))
print(history("room:1"))
