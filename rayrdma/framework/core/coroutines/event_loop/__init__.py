"""An asyncio event loop without I/O, which runs only inside the commands of a replicated actor."""
