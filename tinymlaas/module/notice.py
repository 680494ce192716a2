"""Gives the notice of borrowed code and constants, which users pass on with their firmware."""

from pathlib import Path

NOTICE_PATH = "NOTICE.txt"


def notice() -> bytes:
    """Return the package's copy of the project's NOTICE."""
    return Path(__file__).with_name("NOTICE").read_bytes()
