"""The package of the actors in `files/1556f0b7`. Its source is stored too."""
