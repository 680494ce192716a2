"""Chooses what to send to a device: the whole image, or a delta or compressed where smaller.

A delta needs the image that the device runs. An agent with TINYMLAAS_COMPRESSED_IMAGES gets the
image compressed, if that is smaller still and saves a tenth.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from dataclasses import dataclass
from functools import cached_property

from tinymlaas.devices import delta
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound
from tinymlaas.system.recent_values import RecentValues

OPAQUE = 42  # the CoAP content format application/octet-stream
# The header of a resumed transfer: this marker, and the offset (see agent/resume.h).
_REST = b"TMLR"
_REST_HEAD_BYTES = 8
_WORTHWHILE = 0.9  # of the image's size
_CACHE_BYTES = 64 << 20


@dataclass(frozen=True)
class Package:
    """A module or firmware update as sent to a device, with its CoAP content format."""

    data: bytes
    content_format: int = OPAQUE

    @property
    def is_delta(self) -> bool:
        """Whether the device must decode the package, because it is a delta or is compressed."""
        return self.content_format == delta.CONTENT_FORMAT

    @property
    def needs_base_image(self) -> bool:
        """Whether the package is a delta against the image that the device currently runs."""
        # The first four bytes are the base's version, which is 0 for a compressed image.
        return self.is_delta and any(self.data[:4])

    @cached_property
    def digest(self) -> bytes:
        """The SHA-256 digest of the update package."""
        return hashlib.sha256(self.data).digest()

    def resume_payload_size(self, offset: int) -> int:
        """Return the length in bytes of ``resume_payload(offset)``, without building it."""
        return len(self.data) - offset + _REST_HEAD_BYTES if offset else len(self.data)

    def resume_payload(self, offset: int, start: int = 0, end: int | None = None) -> bytes:
        """Return the bytes that resume a transfer to a device that has the first `offset` bytes.

        They are an 8-byte resume header and the remaining data, or the whole package if `offset` is
        0. `start` and `end` select a slice of that result.
        """
        if not offset:
            return self.data[start:end]
        end = self.resume_payload_size(offset) if end is None else end
        head = _REST + offset.to_bytes(4, "little")
        # Behind the header, position p of the result is position `shift` + p of the data.
        shift = offset - _REST_HEAD_BYTES
        return head[start:end] + self.data[max(offset, shift + start) : shift + end]


class PackageCache:
    """Builds update packages, and caches them for all devices that need the same one."""

    def __init__(self, store: FleetStore) -> None:
        """Read images from `store`."""
        self._store = store
        self._making = asyncio.Lock()
        self._made: RecentValues[tuple[str, str, bool], Package] = RecentValues(_CACHE_BYTES)

    async def get(
        self, digest: str, base: str = "", version: int = 0, *, compressed: bool = False
    ) -> Package:
        """Return the package that delivers the stored image or firmware `digest` to a device.

        It may be a delta against the image `base`, which the device runs as `version`, or
        compressed if `compressed` is set. Raises StoreError.
        """
        key = (digest, base, compressed)
        async with self._making:
            package = self._made.get(key)
            if package is None:
                package = await asyncio.to_thread(
                    self._build_package, digest, base, compressed, version
                )
                self._made.put(key, package, len(package.data))
            return package

    def _build_package(self, digest: str, base: str, compressed: bool, version: int) -> Package:
        data = self._store.read_image(digest)
        encodings = [delta.compress(data)] if compressed else []
        if base:
            with contextlib.suppress(ObjectNotFound, ObjectDamaged):
                encodings.append(delta.encode(self._store.read_image(base), data, version))
        smallest = min(encodings, key=len, default=data)
        if len(smallest) < _WORTHWHILE * len(data):
            return Package(smallest, delta.CONTENT_FORMAT)
        return Package(data)
