"""Keeps the tenants' webhooks in the store, where only schedulers can read their secrets."""

from __future__ import annotations

import base64
import contextlib
import re
import secrets
from datetime import UTC, datetime

from tinymlaas.contract import wire
from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.webhooks import WEBHOOK_ID, NewWebhook, WebhookOrder
from tinymlaas.storage.keys import WEBHOOKS, Key
from tinymlaas.storage.port import ObjectNotFound, ObjectStore
from tinymlaas.webhooks.hosts import AllowedHosts
from tinymlaas.webhooks.sending import SECRET_PREFIX, Answer

MOST = 10  # of a tenant
_SECRET_BYTES = 32


class TooManyWebhooks(UsageError):
    """The tenant has `MOST` already."""


class _Failure(Model):
    problem: str
    disabled: bool


class Registry:
    """All tenants' webhooks. Methods raise StoreError if the store fails."""

    def __init__(self, store: ObjectStore, allowed: AllowedHosts) -> None:
        """Read nothing yet."""
        self._store = store
        self.allowed = allowed

    def add(self, tenant: str, order: WebhookOrder) -> NewWebhook:
        """Register a webhook with a new secret.

        Raises:
            UsageError: its URL is not allowed, or there are too many.
        """
        self.allowed.target(order.url)
        if len(self.of(tenant)) >= MOST:
            raise TooManyWebhooks(f"a tenant may have {MOST} webhooks: delete one first")
        made = NewWebhook(
            url=order.url,
            events=tuple(dict.fromkeys(order.events)),
            id=secrets.token_hex(8),
            created=datetime.now(UTC),
            secret=SECRET_PREFIX + base64.b64encode(secrets.token_bytes(_SECRET_BYTES)).decode(),
        )
        self._store.put_if_absent(_key(tenant, made.id), made.model_dump_json().encode())
        return made

    def of(self, tenant: str) -> list[NewWebhook]:
        """Return the tenant's webhooks, the oldest first."""
        there = {each.key for each in self._store.list(f"{WEBHOOKS}{tenant}/")}
        found = []
        for key in (each for each in there if each.path.endswith("/webhook.json")):
            with contextlib.suppress(ObjectNotFound):  # it was deleted meanwhile
                found.append(wire.stored(self._store.get(key), NewWebhook))
                if (last := _key(tenant, found[-1].id, "failure")) in there:
                    failure = wire.stored(self._store.get(last), _Failure)
                    found[-1] = found[-1].model_copy(update=failure.model_dump())
        return sorted(found, key=lambda each: each.created)

    def remove(self, tenant: str, webhook_id: str) -> bool:
        """Delete a webhook; False if there is none."""
        if not re.fullmatch(WEBHOOK_ID, webhook_id):
            return False
        found = self._store.delete(_key(tenant, webhook_id))
        self._store.delete(_key(tenant, webhook_id, "failure"))
        return found

    def note(self, tenant: str, webhook: NewWebhook, answer: Answer) -> None:
        """Keep how an attempt ended, if that differs from what `webhook` says."""
        if answer.problem == webhook.problem:
            return
        key = _key(tenant, webhook.id, "failure")
        self._store.delete(key)
        if answer.problem:
            failure = _Failure(problem=answer.problem, disabled=answer.gone)
            self._store.put_if_absent(key, failure.model_dump_json().encode())


def _key(tenant: str, webhook_id: str, name: str = "webhook") -> Key:
    return Key(f"{WEBHOOKS}{tenant}/{webhook_id}/{name}.json")
