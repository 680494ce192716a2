"""A job's state, and its handling from the request until it is planned."""
