"""Renders a run's trace as a space-time diagram on a self-contained HTML page."""

from .document import page
from .timeline import MAX_DRAWN_EVENTS

__all__ = ["MAX_DRAWN_EVENTS", "page"]
