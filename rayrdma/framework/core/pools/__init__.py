"""The state machine of a pool: many actors in one log, and transactions over them."""
