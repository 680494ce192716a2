"""Checks this machine's addresses and operating system."""

from __future__ import annotations

import ipaddress
import os
import sys

from tinymlaas.contract.errors import Failure

_NAMES = {"win32": "Windows", "darwin": "macOS"}
# Without these, Windows' programs find no system libraries, processor or file name extensions.
_WINDOWS_VARIABLES = (
    *("SYSTEMROOT", "WINDIR", "COMSPEC", "PATHEXT"),
    *("PROCESSOR_ARCHITECTURE", "NUMBER_OF_PROCESSORS"),
)


class NeedsLinux(Failure):
    """The work cannot be done on this operating system."""


def is_linux() -> bool:
    """Return whether this is Linux, which WSL is too."""
    return sys.platform == "linux"


def system_name() -> str:
    """Return the name by which users know this operating system."""
    return _NAMES.get(sys.platform, sys.platform)


def system_environment() -> dict[str, str]:
    """Return the environment variables that every program needs on this operating system."""
    names = _WINDOWS_VARIABLES if sys.platform == "win32" else ()
    return {name: os.environ[name] for name in names if name in os.environ}


def require_linux(feature: str) -> None:
    """Refuse `feature`, such as ``a farm``, on any other system than Linux.

    Raises:
        NeedsLinux: names the ways to get it done.
    """
    if is_linux():
        return
    raise NeedsLinux(
        f"{feature} needs Linux, and this is {system_name()}; there are "
        "three ways (docs/start/install.md#windows-and-macos):",
        "WSL, on Windows: run 'wsl --install', and install tinymlaas there as on Ubuntu",
        "a container: 'docker run' the image private-farm, which is a farm on this machine",
        "a farm: set TINYMLAAS_API_TOKEN, and give 'tinymlaas compile' the option --farm URL",
    )


def is_loopback(host: str) -> bool:
    """Return whether `host`, a name or an address, can be reached only from this machine."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
