"""A change of a library's document, image, matrix or model in a global is refused, and reading one is not."""

import email
import sys
from xml.dom import minidom
from xml.etree import ElementTree

import pandas
import pytest
from PIL import Image, ImageDraw
from scipy import interpolate, sparse

from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.determinism.install import installed
from rayrdma.framework.watch.hook import ProfileHook

VALUE = None


def xml(size):
    return "<a>" + "<b>text</b>" * size + "</a>"


def unsorted_matrix(size):
    return sparse.csr_matrix(([1.0, 2, 3], [1, 0, 0], [0] + [3] * size), (size, size))


def set_text():
    VALUE.find("b").text = "other"


def train(model):
    model.add_xi([0.5], [0])


KINDS = {
    "tree": (
        lambda size: ElementTree.fromstring(xml(size)),
        lambda: (VALUE.findtext("b"), ElementTree.tostring(VALUE)),
        [lambda: ElementTree.SubElement(VALUE, "c"), lambda: VALUE.set("a", "b"), set_text],
    ),
    "dom": (
        lambda size: minidom.parseString(xml(size)),
        lambda: (VALUE.getElementById("b"), VALUE.documentElement.getAttribute("a")),
        [lambda: VALUE.documentElement.appendChild(VALUE.createElement("c"))],
    ),
    "soup": (
        lambda size: pytest.importorskip("bs4").BeautifulSoup(xml(size), "html.parser"),
        lambda: VALUE.find("b").text,
        [lambda: VALUE.b.decompose()],
    ),
    "message": (
        lambda size: email.message_from_string("To: a\n\n" + xml(size)),
        lambda: VALUE.as_string(),
        [lambda: VALUE.add_header("Cc", "b")],
    ),
    "image": (
        lambda size: Image.new("L", (size, size)),
        lambda: ImageDraw.Draw(VALUE.copy()).point((0, 0), 9),
        [lambda: VALUE.putpixel((0, 0), 9), lambda: ImageDraw.Draw(VALUE).point((0, 0), 9)],
    ),
    "cells": (
        lambda size: pandas.DataFrame({"tags": [[] for _ in range(size)], "count": 0}),
        lambda: (len(VALUE.at[0, "tags"]), VALUE["count"].sum()),
        [lambda: VALUE.at[0, "tags"].append(1), lambda: VALUE["tags"].iloc[2].append(1)],
    ),
    "matrix": (unsorted_matrix, lambda: VALUE.max(), [lambda: VALUE.setdiag([9])]),
    "model": (
        lambda _: interpolate.BarycentricInterpolator([0, 1], [0, 1]),
        lambda: VALUE.derivative(0.5),
        [lambda: train(VALUE)],
    ),
}


def verdict(value, function, monkeypatch):
    monkeypatch.setattr(sys.modules[__name__], "VALUE", value)
    watch = ProfileHook(Execution())
    with installed():
        watch.run(object, function, (), {})
        return watch.undo_changes() or watch._execution.effect


@pytest.mark.parametrize("size", [3, 400])
@pytest.mark.parametrize("kind", KINDS)
def test_only_a_change_is_refused(kind, size, monkeypatch):
    create, read, changes = KINDS[kind]
    assert not verdict(create(size), read, monkeypatch)
    for change in changes:
        assert verdict(create(size), change, monkeypatch).startswith("the global VALUE")
