"""The journal of stored actors, and the directories and buckets that hold it."""
