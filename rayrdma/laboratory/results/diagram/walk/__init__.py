"""The walk: the diagram's event-by-event view. This package computes every step; the page only displays them."""
