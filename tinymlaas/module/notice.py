"""Provides the third-party licence notice that users distribute with their firmware."""

from pathlib import Path

from tinymlaas.contract.front_ends.features import AnyFrontEnd

NOTICE_PATH = "NOTICE.txt"


def notice(front_end: AnyFrontEnd | None = None) -> bytes:
    """Return a module's licence notice.

    The part for the micro audio front end is included only if the module uses that front end.
    """
    text = Path(__file__).with_name("NOTICE").read_bytes()
    micro = front_end is not None and front_end.features.kind == "micro"
    return add_micro_notice(text) if micro else text


def add_micro_notice(text: bytes) -> bytes:
    """Return the notice `text` with the part for the micro audio front end, once."""
    part = Path(__file__).with_name("NOTICE.micro").read_bytes()
    return text if part in text else text + part
