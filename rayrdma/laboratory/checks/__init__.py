"""Checks of finished runs. `registry` imports all of them and knows which apply to each protocol."""
