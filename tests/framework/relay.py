"""An object that sends what it is told to, and notes what it hears."""

import threading

import rayrdma


class Relay:
    def __init__(self, *kept):
        self.kept, self.notes = kept, []

    def tell(self, to, method, *args, **options):
        """``to`` is a name, the place of something that is kept, or that itself."""
        to = rayrdma.get_actor(to) if isinstance(to, str) else self.kept[to] if isinstance(to, int) else to
        return rayrdma.send(getattr(to, method) if method else to, *args, then=self.note, **options)

    def cancel(self, name):
        return rayrdma.cancel(name)

    def note(self, word):
        self.notes.append(type(word).__name__ if isinstance(word, Exception) else word)
        return len(self.notes)

    def lock(self):
        self.kept = threading.local()

    def clear(self):
        self.notes = []

    @rayrdma.read
    def heard(self, least=0):
        return self.notes if len(self.notes) >= least else None
