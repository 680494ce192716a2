"""Sends devices the key lists that they lack, and knows which keys those lists revoke.

A *key list* names the keys whose signatures a device accepts on images. It is itself signed.
"""

from __future__ import annotations

import asyncio
import contextlib

from tinymlaas.contract.errors import VerificationError
from tinymlaas.devices import facts
from tinymlaas.devices.lwm2m import CoapError, NoAnswer, Server
from tinymlaas.devices.packages import OPAQUE
from tinymlaas.devices.registry import Device
from tinymlaas.module.signing import image_signature, key_list
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.system.observability.logs import get_logger

_KEY_LIST = f"{facts.MODULE}/0/27"
_SEND_SECONDS = 120.0  # a device that is silent for so long gets the list at its next contact
_log = get_logger(__name__)


class KeyUpdates:
    """Distributes the fleet's signed key lists. The server cannot sign a list itself."""

    def __init__(self, store: FleetStore, server: Server) -> None:
        """Start with no lists; `read_key_lists` loads them from the store."""
        self._store = store
        self._server = server
        self._lists: list[key_list.SignedList] = []
        self._revoked: set[str] = set()
        self._signers: dict[str, tuple[str, ...]] = {}  # signing key ids, by image digest
        self._count = 0  # the stored lists read so far, including damaged ones

    async def read_key_lists(self) -> list[Device]:
        """Load new key lists, and return the devices that now need one.

        Raises:
            StoreError: the lists cannot be read.
        """
        new = await asyncio.to_thread(self._store.key_lists, self._count)
        self._count += len(new)
        for data in new:
            try:
                self._lists.append(key_list.read(data))
                self._revoked.update(self._lists[-1].content.revoked)
            except VerificationError as error:
                _log.warning("a stored key list is damaged", reasons=error.reasons)
        devices = self._server.registry.devices.values() if new else ()
        return [device for device in devices if self.next_list_for(device)]

    async def send_missing_lists(self, device: Device) -> None:
        """Send a device the lists it lacks. A failure is retried when the device next reports."""
        with contextlib.suppress(NoAnswer, TimeoutError):
            while (due := self.next_list_for(device)) is not None:
                reason = "it still reports its former keys"
                async with asyncio.timeout(_SEND_SECONDS):
                    try:
                        await self._server.write(
                            device, _KEY_LIST, due.data, OPAQUE, lambda _: None
                        )
                    except CoapError as refusal:
                        reason = str(refusal)
                    await facts.read_object(self._server, device, facts.MODULE)
                if self.next_list_for(device) is due:
                    _log.warning(
                        "a device has not taken a key list", device=device.facts.name, reason=reason
                    )
                    return

    async def is_revoked(self, digest: str) -> bool:
        """Return whether a revoked key has signed a stored image. Raises StoreError."""
        if self._revoked and digest not in self._signers:
            data = await asyncio.to_thread(self._store.read_image, digest)
            self._signers[digest] = image_signature.recover_key_ids(data)
        return key_list.any_revoked(self._signers.get(digest, ()), self._revoked)

    def next_list_for(self, device: Device) -> key_list.SignedList | None:
        """Return the list that a device lacks and would take, if any."""
        return key_list.next_accepted_list(device.facts.trusted_keys, self._lists)
