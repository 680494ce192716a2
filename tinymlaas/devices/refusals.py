"""Logs why devices' requests are rejected, at a limited rate so that nobody can flood the log."""

from __future__ import annotations

import time

from tinymlaas.devices.resources import to_text
from tinymlaas.system.observability.logs import get_logger

_PERIOD_SECONDS = 60.0
_MAX_LOG_LINES = 100
_log = get_logger(__name__)


class RejectionLog:
    """A log of rejected requests: each device and reason once a minute, up to 100 lines in all."""

    def __init__(self) -> None:
        """Start the first one-minute period of the rate-limited log."""
        self._began = time.monotonic()
        self._left_out = 0
        self._logged: set[tuple[str, str]] = set()

    def log_rejection(self, request_kind: str, device: str, address: str, reason: str) -> None:
        """Log that a request of some `request_kind`, such as a registration, was rejected.

        `device` is the name that the sender claims, which is not verified.
        """
        if time.monotonic() - self._began > _PERIOD_SECONDS:
            if self._left_out:
                _log.warning("further refused requests were not logged", count=self._left_out)
            self._began = time.monotonic()
            self._left_out = 0
            self._logged = set()
        device = to_text(device)
        key = (device or address.rpartition(":")[0], reason)
        if key in self._logged:
            return
        if len(self._logged) >= _MAX_LOG_LINES:
            self._left_out += 1
            return
        self._logged.add(key)
        _log.warning(
            "refused a device", request=request_kind, device=device, address=address, reason=reason
        )
