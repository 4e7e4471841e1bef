"""References that reach one actor, stand-alone or pooled."""
