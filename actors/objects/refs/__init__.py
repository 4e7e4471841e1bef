"""References that reach one actor, stand-alone or pooled, directly or through Ray."""
