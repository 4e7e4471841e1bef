"""Generated protocols get the same, right verdict from every engine. `compare` also runs many of them."""
