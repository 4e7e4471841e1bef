"""A web service with 10,000 users, each with a quota, that loses no count when its processes are killed.

pip install 'ray[serve]'
python examples/quota.py          # 30,000 requests and many kills, in ten minutes; watch http://127.0.0.1:8000
python examples/quota.py 500 8001 # 500 requests, on port 8001
"""

import os
import random
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import IncompleteRead
from urllib.error import HTTPError
from urllib.request import urlopen

import ray
from ray import serve
from starlette.responses import HTMLResponse, PlainTextResponse

import rayrdma

USERS, QUOTA = 10_000, 5
PAGE = """<!doctype html><meta charset="utf-8"><meta http-equiv="refresh" content="2"><title>Quotas</title>
<meta name="viewport" content="width=device-width">
<style>body {{font: 16px system-ui; max-width: 44em; margin: 2em auto; padding: 0 1em}}
div {{display: grid; grid-template-columns: repeat(125, 1fr)}} i {{aspect-ratio: 1}} {colours}</style>
<h1>Quotas of {users:,} users</h1>
<p>{granted:,} requests were granted to {seen:,} users, and {full:,} have used up their quota of {quota}.
Each square is one user's actor. Darker squares have less quota left, and red ones have none.</p>
<div role="img" aria-label="what each user has used">{squares}</div>"""
COLOURS = "#eee", "#c6dbef", "#9ecae1", "#6baed6", "#2171b5", "#cb181d"


@rayrdma.replicated(pool="quotas")
class Board:
    """The number of granted requests per user, for the web page."""

    def __init__(self):
        self.used = bytearray(USERS)

    def count(self, user):
        self.used[user] += 1

    @rayrdma.read
    def show(self):
        return self.used


@rayrdma.replicated(pool="quotas", ttl=24 * 3600)
class Quota:
    def __init__(self, user, board):
        self.user, self.board, self.requests = user, board, set()

    def use(self, request):
        """Return whether the request is granted. A client that retries with the same id is counted only once."""
        if request not in self.requests and len(self.requests) < QUOTA:
            self.requests.add(request)
            rayrdma.send(self.board.count, self.user)
        return request in self.requests


@serve.deployment(num_replicas=2, ray_actor_options={"num_cpus": 0}, logging_config={"enable_access_log": False})
class Service:
    def __init__(self, board):
        self.board = board

    async def __call__(self, request):
        if request.url.path == "/":
            return HTMLResponse(page(await self.board.show.call_async()))
        user = request.query_params.get("user", "")
        if request.url.path != "/use" or not user.isdecimal() or int(user) >= USERS or "id" not in request.query_params:
            return PlainTextResponse(f"request /use?user=0&id=anything, with a user below {USERS}", 404)
        quota = Quota.options(name=f"user {int(user)}", get_if_exists=True).remote(int(user), self.board)
        granted = await quota.use.call_async(request.query_params["id"])
        return PlainTextResponse(str(os.getpid()), 200 if granted else 429)


def page(used):
    return PAGE.format(
        users=USERS,
        quota=QUOTA,
        granted=sum(used),
        seen=USERS - used.count(0),
        full=used.count(QUOTA),
        colours="".join(f".u{count} {{background: {colour}}}" for count, colour in enumerate(COLOURS)),
        squares="".join(f"<i class=u{count}></i>" for count in used),
    )


def ask(number):
    """Retry a request until the service responds, and return whether it was granted."""
    user = number if number < USERS else int(random.triangular(0, USERS, 0))
    while True:
        try:
            with urlopen(f"http://127.0.0.1:{port}/use?user={user}&id={number}", timeout=30) as response:
                servers.append(int(response.read()))
                return True
        except (OSError, IncompleteRead) as error:  # the web server may be killed in the middle of its response
            if isinstance(error, HTTPError) and error.code == 429:
                return False
            time.sleep(0.1)


def kill():
    """Kill the pool's leader and a web server in turn, until all requests are done."""
    while not over.wait(10 if killed else 0.1):
        leader = board.status().leader
        if pid := leader and leader.pid if len(killed) % 2 == 0 else servers[-1]:
            os.kill(pid, signal.SIGKILL)
            killed.append(pid)


requests, port = (int(word) for word in [*sys.argv[1:], *("30000", "8000")[len(sys.argv) - 1 :]])
ray.init("local", log_to_driver=False, logging_level="error")  # a PID from another node would name a stranger here
board = Board.remote()
serve.start(http_options={"port": port})
serve.run(Service.bind(board))
print(f"watch http://127.0.0.1:{port}", flush=True)
servers, killed, over = [], [], threading.Event()
with ThreadPoolExecutor(5) as threads:
    threads.submit(kill)
    granted = sum(threads.map(ask, range(requests)))
    over.set()
pool = rayrdma.get_actor(board.status().pool)
while pool.status().messages.due:
    time.sleep(0.1)
print(f"{granted:,} of {requests:,} requests were granted, {sum(board.show()):,} are counted; {len(killed)} kills")
if sys.stdin.isatty():
    input("press Enter to stop serving the page")
serve.shutdown()
pool.stop(delete=True)
