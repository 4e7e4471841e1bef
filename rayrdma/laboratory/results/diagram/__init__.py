"""Renders a run's trace as a space-time diagram on a self-contained HTML page."""

from .document import page

__all__ = ["page"]
