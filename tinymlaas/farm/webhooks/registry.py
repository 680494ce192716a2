"""Keeps the tenants' webhooks in the store, where only schedulers can read their secrets."""

from __future__ import annotations

import base64
import contextlib
import re
import secrets
from datetime import UTC, datetime, timedelta

from pydantic import AwareDatetime

from tinymlaas.contract import wire
from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.webhooks import WEBHOOK_ID, NewWebhook, RotatedSecret, WebhookOrder
from tinymlaas.farm.webhooks.deliveries import DeliveryLog
from tinymlaas.farm.webhooks.hosts import AllowedHosts
from tinymlaas.farm.webhooks.sending import SECRET_PREFIX, Answer
from tinymlaas.storage.keys import WEBHOOKS, Key
from tinymlaas.storage.port import ObjectNotFound, ObjectStore

MAX_PER_TENANT = 10
MAX_RETIRING = 10  # secrets of a webhook, each of which adds a signature to every request
_SECRET_BYTES = 32
_KEPT_ROTATIONS = 8  # so that whoever has just listed the latest can still read it


class TooManyWebhooks(UsageError):
    """The tenant already has the maximum number of webhooks."""


class TooManySecrets(UsageError):
    """Too many of a webhook's earlier secrets are still valid to rotate it again."""


class RegisteredWebhook(NewWebhook):
    """A webhook with its current secret, and each earlier one with the time until it signs."""

    retiring: tuple[tuple[str, AwareDatetime], ...] = omittable(())

    def secrets_at(self, now: datetime) -> list[str]:
        """Return the secrets that sign a request, the newest first."""
        return [self.secret, *(secret for secret, expiry in self.retiring if now < expiry)]


class _Rotation(Model):
    """A webhook's secrets after a rotation, stored separately because objects are immutable."""

    secret: str
    rotated: AwareDatetime
    retiring: tuple[tuple[str, AwareDatetime], ...]


class _Failure(Model):
    problem: str
    disabled: bool


class WebhookRegistry:
    """All tenants' webhooks. Methods raise StoreError if the store fails."""

    def __init__(self, store: ObjectStore, allowed: AllowedHosts) -> None:
        """Keep webhooks in `store`, accepting only URLs on the allow list `allowed`."""
        self._store = store
        self.allowed = allowed
        self.deliveries = DeliveryLog(store)

    def add(self, tenant: str, order: WebhookOrder) -> RegisteredWebhook:
        """Register a webhook with a new secret.

        Raises:
            UsageError: its URL is not allowed, or there are too many.
        """
        self.allowed.check_url(order.url)
        if len(self.list_for_tenant(tenant)) >= MAX_PER_TENANT:
            raise TooManyWebhooks(f"a tenant may have {MAX_PER_TENANT} webhooks: delete one first")
        webhook = RegisteredWebhook(
            url=order.url,
            events=tuple(dict.fromkeys(order.events)),
            id=secrets.token_hex(8),
            created=datetime.now(UTC),
            secret=_new_secret(),
        )
        self._store.put_if_absent(
            _store_key(tenant, webhook.id), webhook.model_dump_json().encode()
        )
        return webhook

    def list_for_tenant(self, tenant: str) -> list[RegisteredWebhook]:
        """Return the tenant's webhooks, the oldest first."""
        stored_keys = {
            stored_object.key for stored_object in self._store.list(f"{WEBHOOKS}{tenant}/")
        }
        ids = (key.path.split("/")[-2] for key in stored_keys if key.path.endswith("/webhook.json"))
        webhooks = (self._read(tenant, webhook_id, stored_keys) for webhook_id in ids)
        return sorted(filter(None, webhooks), key=lambda webhook: webhook.created)

    def exists(self, tenant: str, webhook_id: str) -> bool:
        """Return whether the store has this webhook of the tenant; False for a malformed id."""
        return _is_id(webhook_id) and self._store.head(_store_key(tenant, webhook_id)) is not None

    def rotate(self, tenant: str, webhook_id: str, overlap: timedelta) -> RotatedSecret | None:
        """Give a webhook a new secret; None if there is no such webhook.

        No earlier secret signs for longer than `overlap` from now.

        Raises:
            TooManySecrets: too many earlier secrets would still sign.
        """
        while _is_id(webhook_id):
            stored_keys = self._list_store_keys(tenant, webhook_id)
            if (webhook := self._read(tenant, webhook_id, stored_keys)) is None:
                break
            now = datetime.now(UTC)
            ends = now + overlap
            earlier = [(webhook.secret, ends), *((s, min(t, ends)) for s, t in webhook.retiring)]
            retiring = tuple((secret, expiry) for secret, expiry in earlier if expiry > now)
            if len(retiring) > MAX_RETIRING:
                raise TooManySecrets(
                    f"{MAX_RETIRING} earlier secrets of this webhook still sign: wait until their "
                    "overlap ends, or rotate with an overlap of 0"
                )
            rotation = _Rotation(secret=_new_secret(), rotated=now, retiring=retiring)
            versions = _rotation_keys(tenant, webhook_id, stored_keys)
            number = int(versions[-1].path.split(".")[-2]) + 1 if versions else 1
            key = _store_key(tenant, webhook_id, f"secret.{number:010}")
            # If another rotation was first, ours is made again on top of it.
            if self._store.put_if_absent(key, rotation.model_dump_json().encode()):
                for old in versions[:-_KEPT_ROTATIONS]:
                    self._store.delete(old)
                return RotatedSecret(id=webhook_id, secret=rotation.secret, overlap_ends=ends)
        return None

    def remove(self, tenant: str, webhook_id: str) -> bool:
        """Delete a webhook with its secrets and deliveries; False if there is none."""
        if not _is_id(webhook_id):
            return False
        was_deleted = self._store.delete(_store_key(tenant, webhook_id))
        for key in self._list_store_keys(tenant, webhook_id):
            self._store.delete(key)
        self.deliveries.remove(tenant, webhook_id)
        return was_deleted

    def _list_store_keys(self, tenant: str, webhook_id: str) -> set[Key]:
        return {
            stored_object.key
            for stored_object in self._store.list(f"{WEBHOOKS}{tenant}/{webhook_id}/")
        }

    def _read(
        self, tenant: str, webhook_id: str, stored_keys: set[Key]
    ) -> RegisteredWebhook | None:
        """Read a webhook with its latest secret and failure, given its listed keys; None if
        deleted.
        """
        try:
            webhook = wire.parse_stored(
                self._store.get(_store_key(tenant, webhook_id)), RegisteredWebhook
            )
            if versions := _rotation_keys(tenant, webhook_id, stored_keys):
                rotation = wire.parse_stored(self._store.get(versions[-1]), _Rotation)
                webhook = webhook.model_copy(update=dict(rotation))
        except ObjectNotFound:
            return None
        if (last := _store_key(tenant, webhook_id, "failure")) in stored_keys:
            with contextlib.suppress(ObjectNotFound):  # an attempt has succeeded meanwhile
                webhook = webhook.model_copy(
                    update=dict(wire.parse_stored(self._store.get(last), _Failure))
                )
        return webhook

    def record_delivery_problem(self, tenant: str, webhook: NewWebhook, answer: Answer) -> None:
        """Store the problem of a webhook's latest delivery attempt, if it has changed."""
        if answer.problem == webhook.problem:
            return
        key = _store_key(tenant, webhook.id, "failure")
        self._store.delete(key)
        if answer.problem:
            failure = _Failure(problem=answer.problem, disabled=answer.gone)
            self._store.put_if_absent(key, failure.model_dump_json().encode())


def _new_secret() -> str:
    return SECRET_PREFIX + base64.b64encode(secrets.token_bytes(_SECRET_BYTES)).decode()


def _is_id(text: str) -> bool:
    return re.fullmatch(WEBHOOK_ID, text) is not None


def _rotation_keys(tenant: str, webhook_id: str, stored_keys: set[Key]) -> list[Key]:
    """Return the keys of a webhook's rotations, the latest last."""
    prefix = f"{WEBHOOKS}{tenant}/{webhook_id}/secret."
    return sorted(key for key in stored_keys if key.path.startswith(prefix))


def _store_key(tenant: str, webhook_id: str, name: str = "webhook") -> Key:
    return Key(f"{WEBHOOKS}{tenant}/{webhook_id}/{name}.json")
