"""The releases that careless operators deploy. Like `actors`, this module is shipped with the class."""

import enum
from dataclasses import field, make_dataclass

STAGES = "NEW", "PAID", "SHIPPED"


def orders_class(release):
    """Return one release of an actor that keeps orders.

    Each release inserts a stage before the others, and adds a field. Release 1 converts euros to cents, and all later
    ones still have that migration. Release 2 adds an attribute.
    """
    Stage = enum.Enum("Stage", [*(f"ADDED_{number}" for number in range(release)), *STAGES])
    added = [(f"tags_{number}", list, field(default_factory=list)) for number in range(release)]
    Order = make_dataclass("Order", ["stage", "amount", *added], namespace={"__module__": __name__})
    scale = 100 if release else 1

    class Orders:
        if release < 2:

            def __init__(self):
                self.orders = {}

        else:

            def __init__(self):
                self.orders = {}
                self.recent = []

        if release:

            @classmethod
            def migrate(cls, old):
                new = cls.__new__(cls)
                new.orders = old["orders"]
                for order in new.orders.values():
                    order.amount *= 100
                return new

        def running_release(self):
            return release

        def place(self, number, stage, euros):
            self.orders[number] = Order(Stage[stage], euros * scale)

        def read_all(self):
            return {number: self._describe(order) for number, order in self.orders.items()}

        def _describe(self, order):
            defaults = [getattr(order, f"tags_{number}", None) for number in range(release)]
            defaults += [getattr(self, "recent", None)] * (release >= 2)
            return order.stage.name, order.amount / scale, *("lacks a default" for each in defaults if each != [])

    return Orders
