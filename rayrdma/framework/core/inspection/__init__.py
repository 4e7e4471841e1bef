"""The reads that show an operator an actor's state and calls (rule N4 in `coroutines.named_calls`)."""
