"""The log as a laboratory protocol, with clients that check its responses."""
