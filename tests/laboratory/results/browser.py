"""What headless Chromium makes of a page."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from html import unescape
from pathlib import Path
from typing import IO, Any

import pytest

from tests.guest import Unavailable, cache, debian

PACKAGE = "chromium"
FLAGS = (
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--no-first-run",
    "--disable-dev-shm-usage",
    "--hide-scrollbars",
)
LISTEN = (
    "<script>const errors = []; addEventListener('error', (event) => errors.push(`${event.message}`), true);</script>"
)
ANSWER = """<script>addEventListener("load", () => {
  let answer;
  try { answer = %s; } catch (error) { errors.push(`${error}`); }
  document.documentElement.innerHTML = "<body><pre></pre></body>";
  document.querySelector("pre").textContent = JSON.stringify([answer ?? null, errors]);
});</script>"""


def evaluate(page: str, script: str, folder: Path, width: int = 1400, height: int = 1000) -> Any:
    """The value of an expression in a page that has run its scripts; on the page there may be no error."""
    file = folder / "page.html"
    file.write_text(page.replace("<head>", f"<head>{LISTEN}", 1).replace("</body>", f"{ANSWER % script}</body>"))
    command, environment = chromium()
    arguments = (*FLAGS, f"--user-data-dir={folder / 'profile'}", f"--window-size={width},{height}", "--dump-dom")
    done = subprocess.run(
        (command, *arguments, file.resolve().as_uri()), env=environment, capture_output=True, text=True, timeout=250
    )
    found = re.search("<pre>(.*)</pre>", done.stdout, re.DOTALL)
    assert found is not None, done.stderr[-2000:]
    value, errors = json.loads(unescape(found[1]))
    assert errors == []
    return value


class Tab:
    """A page that is used as people use it, by Chromium's DevTools protocol. On the page there may be no error."""

    def __init__(self, commands: IO[bytes], answers: IO[bytes]) -> None:
        self._commands, self._answers = commands, answers
        self._session: dict[str, str] = {}
        self._events: list[dict[str, Any]] = []
        target = self.call("Target.createTarget", url="about:blank")
        self._session = self.call("Target.attachToTarget", flatten=True, **target)
        self.call("Page.enable")
        self.call("Runtime.enable")

    def call(self, method: str, **params: Any) -> Any:
        self._commands.write(json.dumps({"id": 1, "method": method, "params": params} | self._session).encode() + b"\0")
        self._commands.flush()
        while "id" not in (answer := self._read()):
            self._events.append(answer)
        assert "error" not in answer, answer
        return answer["result"]

    def until(self, method: str, **params: Any) -> None:
        """Wait for such an event, or find it among those that came."""
        while True:
            event = self._events.pop(0) if self._events else self._read()
            if event["method"] == method and params.items() <= event["params"].items():
                return

    def _read(self) -> Any:
        message = bytearray()
        while (byte := self._answers.read(1)) != b"\0":
            assert byte, "Chromium has ended"
            message += byte
        read = json.loads(message)
        assert read.get("method") != "Runtime.exceptionThrown", read
        return read

    def open(self, file: Path, width: int = 1400, height: int = 1000) -> None:
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self._events.clear()
        self.call("Page.navigate", url=file.resolve().as_uri())
        self.until("Page.loadEventFired")

    def value(self, expression: str) -> Any:
        return self.call("Runtime.evaluate", expression=expression, returnByValue=True)["result"].get("value")

    def press(self, *keys: str) -> None:
        for key in keys:
            self.call("Input.dispatchKeyEvent", type="keyDown", key=key, text="\r" * (key == "Enter"))
            self.call("Input.dispatchKeyEvent", type="keyUp", key=key)

    def click(self, selector: str, text: str = "") -> None:
        """With the mouse, on the first such element that has this text."""
        x, y = self.value(f"""(() => {{
          const all = [...document.querySelectorAll({json.dumps(selector)})];
          const found = all.find((each) => each.textContent.includes({json.dumps(text)}));
          found.scrollIntoView({{ block: "center", inline: "center" }});
          const {{ left, top, width, height }} = found.getBoundingClientRect();
          return [left + width / 2, top + height / 2];
        }})()""")
        for kind in ("mousePressed", "mouseReleased"):
            self.call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)


@contextmanager
def browsing(folder: Path) -> Iterator[Tab]:
    """A Chromium of its own. It listens on the descriptors 3 and 4, and on no port."""
    command, environment = chromium()
    shell = ("sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh")
    arguments = (*shell, command, *FLAGS, f"--user-data-dir={folder / 'profile'}", "--remote-debugging-pipe")
    with subprocess.Popen(arguments, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            yield Tab(process.stdin, process.stdout)
        finally:
            process.terminate()


def chromium() -> tuple[str, dict[str, str]]:
    """Its command and environment: the one that is installed, else Debian's, unpacked once beside the guests.

    Raises:
        GuestError: there is none, and Debian's archive cannot be reached.
    """
    if installed := shutil.which(PACKAGE):
        return installed, dict(os.environ)
    try:
        packages = debian.closure([PACKAGE])
    except Unavailable as problem:
        pytest.skip(f"needs Chromium: {problem}")
    versions = dict(package.split("=", 1) for package in packages)
    key = cache.key(versions, Path(__file__))
    layer = cache.made(PACKAGE, key, lambda folder: _unpack(packages, folder)) / "layer"
    folders = ("usr/lib/*-linux-gnu*", "usr/lib/*-linux-gnu*/pulseaudio", "usr/lib/chromium")
    libraries = ":".join(str(path) for folder in folders for path in layer.glob(folder))
    environment = {"LD_LIBRARY_PATH": libraries, "FONTCONFIG_FILE": str(layer / "fonts.conf")}
    return str(layer / "usr/lib/chromium/chromium"), os.environ | environment


def _unpack(packages: list[str], folder: Path) -> None:
    layer = folder / "layer"
    debian.unpack(packages, layer)
    final = folder.with_name(folder.name.removesuffix(".part")) / "layer"
    (layer / "fonts.conf").write_text(
        f"<fontconfig><dir>/usr/share/fonts</dir><dir>{final}/usr/share/fonts</dir></fontconfig>\n"
    )
