"""rspamd with a rate limit per user and its default Bayes classifier. It loads no module that uses the network."""

import http.client
import json
import os
import random
import select
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

import daemon

CONFIG = """
options {{
    filters = "";
    url_tld = "$SHAREDIR/effective_tld_names.dat";
    disable_hyperscan = true;
    hs_cache_dir = "$DBDIR";
    dns {{ nameserver = "127.0.0.1:{dns}"; }}
}}
lang_detection {{ languages = "$SHAREDIR/languages"; languages_enable = ["en"]; }}
logging {{ type = "console"; level = "error"; }}
worker "controller" {{ bind_socket = "127.0.0.1:{port}"; secure_ip = "127.0.0.1"; }}
modules {{ path = "$PLUGINSDIR/ratelimit.lua"; }}
actions {{ reject = 15; }}
redis {{ servers = "{addr}"; }}
ratelimit {{ rates {{ user {{ selector = "user"; bucket {{ burst = 2; rate = "1 / 1d"; }} }} }} }}
.include "$CONFDIR/statistic.conf"
"""


def post(path, user, topic):
    """Sends a message whose words depend on the user, and on whether the topic is spam or ham."""
    words = random.Random(user).choices([topic + a + b for a in "bcdfg" for b in "aeiou"], k=15)
    message = f"From: {user}@example.invalid\r\nSubject: {user}\r\n\r\n{' '.join(words)}\r\n"
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    envelope = {"User": user, "From": f"{user}@example.invalid", "Rcpt": "to@example.invalid"}
    connection.request("POST", path, message, envelope)
    return json.loads(connection.getresponse().read() or "null")  # empty if there is nothing new to learn


def scan(user, topic):
    reply = post("/checkv2", user, topic)
    return reply["action"], {name: symbol.get("options") for name, symbol in reply["symbols"].items()}


rspamd = shutil.which("rspamd") or f"{os.environ['CACHE']}/rspamd"  # installed, or else unpacked
root = Path("/") if shutil.which("rspamd") else Path(os.environ["CACHE"], "root")
share = root / "usr/share/rspamd"
paths = {"SHAREDIR": share, "PLUGINSDIR": share / "plugins", "LUALIBDIR": share / "lualib", "RULESDIR": share / "rules"}
paths |= {"CONFDIR": root / "etc/rspamd"} | dict.fromkeys(["LOCAL_CONFDIR", "DBDIR", "RUNDIR"], Path.cwd())
resolver = socket.socket(type=socket.SOCK_DGRAM)  # receives any DNS query, instead of the system's name server
resolver.bind(("127.0.0.1", 0))
port = daemon.free_port()
Path("rspamd.conf").write_text(CONFIG.format(dns=resolver.getsockname()[1], port=port, addr=os.environ["ADDR"]))
variables = [f"--var={name}={path}" for name, path in paths.items()]
daemon.start([rspamd, "--no-fork", "--insecure", "-c", "rspamd.conf", *variables], port)
time.sleep(2)  # rspamd loads its scripts in the background, and does not report when it is done

print(subprocess.check_output([rspamd, "--version"], text=True).split()[-1])
for n in map(int, sys.stdin):
    topic = ("spam", "ham")[n % 2]
    learned = post(f"/learn{topic}", f"trainer{n}", topic) if n < 400 or n % 10 < 2 else None
    results = scan(f"user{n}", topic), scan(f"user{n // 2}", topic)
    print(learned, *results)
assert "BAYES_SPAM" in scan("newcomer", "spam")[1], "the classifier has learned nothing"
assert scan("user1", "ham")[0] == "soft reject", "the rate limit is off"
assert not select.select([resolver], [], [], 0)[0], "rspamd sent a DNS query"
