"""The C helper that bridges a sensor's failed readings."""

from __future__ import annotations

from pathlib import Path


def read_bridge_code() -> str:
    """Return the helper as a part of a module's header."""
    return "\n" + Path(__file__).with_name("tinymlaas_bridge.h").read_text(encoding="utf-8")


def add_bridge_if_missing(header: bytes) -> bytes:
    """Return a module's header with the helper, which modules of earlier versions lack."""
    return header if b"TINYMLAAS_BRIDGE_H" in header else header + read_bridge_code().encode()
