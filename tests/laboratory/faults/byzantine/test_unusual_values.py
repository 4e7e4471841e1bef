"""A Byzantine process can send whatever MessagePack decodes, and the run still has a verdict, a trace and a replay."""

import base64
import functools
import json
from pathlib import Path

import msgspec
import pytest

from rayrdma import Behaviour, Byzantine, Experiment, RunConfig
from rayrdma.laboratory.faults.behaviour import Facade
from rayrdma.model.errors import ProtocolError
from rayrdma.model.trace import Noted, encode_trace, snapshot

NOT_JSON = {
    "extension": msgspec.msgpack.Ext(5, b"x"),
    "tuple key": {(1, 2): 3},
    "null key": {None: 1},
}
NESTED = {
    "lists": functools.reduce(lambda inner, _: [inner], range(90), 0),
    "maps": functools.reduce(lambda inner, _: {0: inner}, range(90), 0),
    "key": {functools.reduce(lambda inner, _: (inner,), range(90), 0): 0},
}


def run(protocol, value, folder):
    class Proposes(Behaviour):
        name = "proposes"

        async def run(self, _):
            self.act(Facade(self.process), value)
            await self.go_on()

    return Experiment(protocol, faults=[Byzantine(0, Proposes)], run=RunConfig(storage=folder, trace=True)).run()


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", ["mm-robust-paxos", "pbft", "fast-and-robust"])
@pytest.mark.parametrize("kind", NOT_JSON)
def test_a_value_that_json_cannot_hold_is_written_as_messagepack(protocol, kind, tmp_path):
    result = run(protocol, NOT_JSON[kind], tmp_path)
    assert (result.verdict, result.decisions["p1"]) == ("decided", NOT_JSON[kind])
    written = json.loads(Path(result.folder, "result.json").read_text())["decisions"]["p1"]
    assert msgspec.msgpack.decode(base64.b64decode(written["msgpack"])) == NOT_JSON[kind]
    events = map(json.loads, Path(result.folder, "trace.jsonl").read_text().splitlines())
    assert written in [event["value"] for event in events if event["type"] == "Decided"]


@pytest.mark.parametrize("kind", NESTED)
def test_a_deeply_nested_value_is_decided(kind, tmp_path):
    result = run("pbft", NESTED[kind], tmp_path)
    assert (result.verdict, result.decisions["p1"]) == ("decided", NESTED[kind])


def test_a_value_that_is_nested_beyond_the_limit_is_malformed(tmp_path):
    result = run("pbft", functools.reduce(lambda inner, _: [inner], range(150), 0), tmp_path)
    assert (result.verdict, result.decisions["p1"]) == ("decided", "v1")


def test_a_snapshot_keeps_shared_parts_and_cycles_but_shares_nothing_with_the_value():
    inner = [1]
    value = [inner, {"again": (inner,)}]
    value.append(value)
    copy = snapshot(value)
    inner.append(2)
    assert copy[0] == [1]
    assert copy[1]["again"][0] is copy[0]
    assert copy[2] is copy


def test_a_note_that_no_message_could_hold_is_still_refused():
    with pytest.raises(ProtocolError, match="a note cannot be written to the trace"):
        encode_trace([Noted(0, 0, "what", object())])
