"""Write below each play what happens in it now."""

from __future__ import annotations

from .test_plays import PLAYS, perform

for play in PLAYS:
    play.write_text(perform(play.read_text()))
