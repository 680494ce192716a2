"""A job's state, and its way from a request to its turn."""
