"""Provides the third-party licence notice that users distribute with their firmware."""

from pathlib import Path

from tinymlaas.contract.front_ends.features import AnyFrontEnd

NOTICE_PATH = "NOTICE.txt"


def notice(front_end: AnyFrontEnd | None = None) -> bytes:
    """Return a module's licence notice.

    The part for the micro audio front end is included only if the module uses that front end.
    """
    micro = front_end is not None and front_end.features.kind == "micro"
    names = ("NOTICE", "NOTICE.micro") if micro else ("NOTICE",)
    return b"".join(Path(__file__).with_name(name).read_bytes() for name in names)
