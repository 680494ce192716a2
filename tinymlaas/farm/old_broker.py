"""Warns in a scheduler's log if several tenants share a RabbitMQ that cannot keep them apart."""

from __future__ import annotations

import threading
from collections.abc import Iterable

from tinymlaas.broker.server_version import find_tenant_warning
from tinymlaas.observability.logs import get_logger

_log = get_logger(__name__)


class OldBrokerWarning:
    """Asks for RabbitMQ's version once, when a second tenant is known. Any thread may use it."""

    def __init__(self, amqp_url: str) -> None:
        """Start with no tenant."""
        self._amqp_url = amqp_url
        self._tenants: set[str] = set()
        self._lock = threading.Lock()

    def add_tenants(self, tenants: Iterable[str]) -> None:
        """Record tenants that the farm's settings name, or that have sent a job."""
        with self._lock:
            if len(self._tenants) > 1:
                return
            self._tenants.update(tenants)
            if len(self._tenants) > 1:
                threading.Thread(target=self._warn, name="broker-version", daemon=True).start()

    def _warn(self) -> None:
        if (warning := find_tenant_warning(self._amqp_url)) is not None:
            _log.warning(warning)
