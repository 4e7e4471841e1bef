"""`rayrdma table`: check each claim in the talk's comparison table by measurement."""
