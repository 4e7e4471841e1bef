"""Everything that runs on Ray: the replicated-actor framework, the laboratory's actors, and what both share."""
