"""The journal of stored actors, and the folders and buckets that hold it."""
