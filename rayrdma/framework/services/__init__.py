"""Background jobs that act as clients of other actors: message delivery and pool control."""
