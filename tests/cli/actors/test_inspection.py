"""The output of ``calls``, ``cancel``, ``forget`` and ``show``."""

import time
from contextlib import nullcontext

import pytest

import rayrdma
from rayrdma.version import VERSION
from tests.cli.command import Command
from tests.framework.api.orders import abandon, create

HOSTILE = "[bold]<b>\x1b[2J\n\u202e"
ESCAPED = r"[bold]<b>\x1b[2J\n\u202e"


@pytest.fixture
def command(world, capsys, monkeypatch):
    monkeypatch.setattr("rayrdma.system.ray_support.cluster.ray_session", nullcontext)
    return Command(capsys)


def test_the_help_has_two_groups_and_a_version(capsys):
    output = Command(capsys)("--help").output
    assert output.index("─ Actors") < output.index(" calls ") < output.index("─ Laboratory") < output.index(" explore ")
    assert Command(capsys)("--version").output == f"rayrdma {VERSION}\n"


@pytest.mark.slow
def test_a_users_text_stays_text(command):
    orders = create()
    abandon(orders, HOSTILE, HOSTILE)
    for name, *more in ["calls"], ["calls", HOSTILE, "--variables"], ["show", "runs"], ["cancel", HOSTILE]:
        output = command(name, "orders", *more).output
        assert ESCAPED in output
        assert output.replace("\n", "").isprintable()
    assert [(call["id"], call["state"]) for call in command("calls", "orders", "--json").json] == [
        (HOSTILE, "cancelled")
    ]


@pytest.mark.slow
def test_the_smallest_group_comes_first_and_a_large_one_is_cut(command):
    orders = create()
    for number in range(7):
        orders.start(number, f"order-{number}")
    orders.deliver.options(call_id="stuck").remote("await", None)
    orders.history()
    output = command("calls", "orders").output
    assert (
        output.index("8 waiting") < output.index("awaits step ship") < output.index("order-0") < output.index("2 more")
    )
    assert "order-6" in command("calls", "orders", "--all").output


@pytest.mark.slow
def test_bad_input_gets_one_line(command):
    create().pad.options(call_id="done")(3)
    command.fails(64, ["no call or task 'gone'"], "calls", "orders", "gone")
    command.fails(64, ["no running actor", "orders"], "cancel", "order", "done")
    command.fails(64, ["no attribute run;", "runs"], "show", "orders", "run")
    late = command("cancel", "orders", "done")
    assert (late.code, late.output) == (2, "done was not cancelled, and is finished\n")


@pytest.mark.slow
def test_forget_drops_results_by_id_or_by_age(command):
    orders = create()
    for call_id in "abcd":
        orders.pad.options(call_id=call_id)(3)
    abandon(orders, "order", "running")
    command.fails(64, ["either IDs or --older-than"], "forget", "orders")
    command.fails(64, ["'running' is still running", "rayrdma cancel"], "forget", "orders", "a", "running")
    assert command("forget", "orders", "a", "gone").output == "forgot 1 call\n"
    assert command("forget", "orders", "--older-than", 0, "--json").json == {"name": "orders", "forgotten": 3}


@rayrdma.step
def block():
    time.sleep(4)


def test_an_actor_that_does_not_respond_gets_one_line(command):
    class Busy:
        def work(self):
            block()

    busy = rayrdma.replicated(replicas=1)(Busy).options(name="busy").remote()
    busy.work.remote()
    time.sleep(0.5)
    command.fails(69, ["has not responded in 1 s", "rayrdma status"], "calls", "busy", "--timeout", 1)
