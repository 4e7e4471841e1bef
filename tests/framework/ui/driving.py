"""Runs ``rayrdma ui``, and uses its page while that refreshes itself."""

import asyncio
import json
import subprocess
import sys
import threading
import time
from contextlib import contextmanager

from aiohttp import web

from rayrdma.framework.ui.server import create_app, listen

TIMEOUT_S = 90


@contextmanager
def running_ui():
    """Yield the command's process and its URL. It joins the cluster at RAY_ADDRESS."""
    command = sys.executable, "-m", "rayrdma", "ui", "--port", "0"
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            url = process.stdout.readline().strip()
            assert url, process.stderr.read()
            yield process, url
        finally:
            process.kill()


@contextmanager
def serving(render):
    """Yield the URL of a server in this process."""
    loop, runner = asyncio.new_event_loop(), web.AppRunner(create_app("token", render))
    with listen(0) as listener:
        loop.run_until_complete(runner.setup())
        loop.run_until_complete(web.SockSite(runner, listener).start())
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}/?token=token"
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.run_until_complete(runner.cleanup())
            loop.run_until_complete(loop.shutdown_default_executor())
            loop.close()


def text_of(tab, selector):
    return tab.value(f"document.querySelector({json.dumps(selector)})?.innerText") or ""


def wait_until(tab, condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, text_of(tab, "body")
        time.sleep(0.2)


def see(tab, selector, text):
    wait_until(tab, lambda: text in text_of(tab, selector))


def follow(tab, label):
    """Click a link once it is there. A click by coordinates could miss, because a refresh may move the link."""
    script = f"""(() => {{
      const link = [...document.links].find((each) => each.textContent === {json.dumps(label)});
      link?.click();
      return Boolean(link);
    }})()"""
    wait_until(tab, lambda: tab.value(script))
