"""Defines an empty job, to test the sandbox."""


def nothing() -> None:
    """Return at once."""
