"""Tells whether this process runs a job, and defines an empty job to test the sandbox."""

is_in_job = False
"""Whether this is a job's process, in which untrusted files may be parsed without a further job."""


def empty_job() -> None:
    """Do nothing. Running this as a job checks that the sandbox works."""
