"""Keeps the latest attempts of each webhook in the store, so that its tenant can list them."""

from __future__ import annotations

import contextlib
import itertools
import secrets
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from tinymlaas.contract import wire
from tinymlaas.contract.webhooks import MAX_DELIVERIES, WebhookDelivery
from tinymlaas.storage.keys import DELIVERIES, WEBHOOKS, Key
from tinymlaas.storage.port import ObjectNotFound, ObjectStore

KEPT = MAX_DELIVERIES
_PRUNE_EVERY = 20  # attempts, so that most of them cost one write and no listing
_LAST_MICROSECOND = 10**18 - 1  # times are counted down, so that the latest key is listed first
_READERS = 8


class DeliveryLog:
    """The stored log of webhook delivery attempts. Methods raise StoreError if the store fails."""

    def __init__(self, store: ObjectStore) -> None:
        """Keep the log of webhook delivery attempts in `store`."""
        self._store = store
        self._written: Counter[str] = Counter()

    def add(self, tenant: str, webhook_id: str, delivery: WebhookDelivery) -> None:
        """Record an attempt, and now and then delete all but the latest `KEPT`."""
        folder = _key_prefix(tenant, webhook_id)
        countdown = _LAST_MICROSECOND - round(delivery.time.timestamp() * 1e6)
        key = Key(f"{folder}{countdown:018}.{secrets.token_hex(4)}.json")
        self._store.put_if_absent(key, delivery.model_dump_json().encode())
        count = self._written[folder]
        self._written[folder] = count + 1
        if count % _PRUNE_EVERY == 0:
            self._prune(folder, KEPT)

    def latest(self, tenant: str, webhook_id: str, limit: int) -> list[WebhookDelivery]:
        """Return up to `limit` attempts, the latest first."""
        stored_objects = itertools.islice(self._store.list(_key_prefix(tenant, webhook_id)), limit)
        with ThreadPoolExecutor(_READERS) as pool:
            return [
                delivery
                for delivery in pool.map(self._read, [i.key for i in stored_objects])
                if delivery
            ]

    def remove(self, tenant: str, webhook_id: str) -> None:
        """Delete the stored records of all attempts to deliver to a webhook."""
        folder = _key_prefix(tenant, webhook_id)
        self._prune(folder, 0)
        self._written.pop(folder, None)

    def _read(self, key: Key) -> WebhookDelivery | None:
        with contextlib.suppress(ObjectNotFound):  # it was pruned meanwhile
            return wire.parse_stored(self._store.get(key), WebhookDelivery)
        return None

    def _prune(self, folder: str, keep_count: int) -> None:
        old = [stored_object.key for stored_object in self._store.list(folder)][keep_count:]
        with ThreadPoolExecutor(_READERS) as pool:
            list(pool.map(self._store.delete, old))


def _key_prefix(tenant: str, webhook_id: str) -> str:
    """Return the key prefix of a webhook's delivery attempts.

    It is outside the prefix of the tenant's webhooks, which is listed for every event.
    """
    return f"{WEBHOOKS}{tenant}{DELIVERIES}{webhook_id}/"
