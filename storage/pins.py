"""Stores a tenant's pins, and finds the modules that pins and rollouts keep.

A pin's key says all that it keeps, so a damaged pin still works. Pins are in the folder of the
tenant's fleet, which both the tenant and the scheduler may write.

A rollout has only images, which name their model but not their module. So it keeps all modules of
that model that its tenant has got.

A *pin* is a tenant's request that garbage collection keep a module, or all modules of a model.
"""

from __future__ import annotations

import base64
import contextlib
import json
import re
from collections import defaultdict
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

from pydantic import ValidationError

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.pins import MAX_PINS, Pin
from tinymlaas.contract.patterns import LOCAL_TENANT
from tinymlaas.contract.wire import parse_stored
from tinymlaas.storage import keys
from tinymlaas.storage.bulk import BulkWork
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.keys import Key
from tinymlaas.storage.port import (
    ObjectDamaged,
    ObjectInfo,
    ObjectNotFound,
    ObjectStore,
    StreamingStore,
)

_MAX_PIN_BYTES = 4096
_MIN_PREFIX_DIGITS = 8
_READERS = 8
_FLEET_IMAGE = re.compile(rf"{keys.FLEETS}([^/]+)/images/")
# The magic and the model's digest, at their offsets in docs/reference/device-image-format.md.
_IMAGE_HEADER = re.compile(rb".{64}TMLI.{104}(.{32})", re.DOTALL)

ImageModels = dict[Key, str | None]  # the model of each image or module that has been read


class PinStore:
    """One tenant's pins. All methods raise StoreError if the store fails."""

    def __init__(self, store: ObjectStore, tenant: str) -> None:
        """Prepare access to the pins of `tenant`, without reading the store yet."""
        self._store = store
        self._tenant = tenant

    def add(self, digest: str, job_id: str | None, note: str) -> Pin:
        """Pin a module, and return the pin. One that exists is left as it is.

        Raises:
            UsageError: the tenant has too many pins.
        """
        key = keys.pin(self._tenant, digest, job_id)
        pin_infos = self._list()
        if existing := next((info for info in pin_infos if info.key == key), None):
            return self._read(existing)
        if len(pin_infos) >= MAX_PINS:
            raise UsageError(
                f"a tenant has at most {MAX_PINS:,} pins: remove some with 'tinymlaas store unpin'"
            )
        return self._write(Pin(digest=digest, job_id=job_id, note=note))

    def add_image(self, image: bytes, note: str) -> None:
        """Keep what a rollout of `image` keeps, even once that rollout is deleted."""
        if (model := _model_of_image(image)) is not None:
            self._write(Pin(digest=model, kind="model", note=note))

    def all(self) -> tuple[Pin, ...]:
        """Return the pins, the oldest first."""
        with ThreadPoolExecutor(_READERS) as pool:
            pins = list(pool.map(self._read, self._list()))
        return tuple(sorted(pins, key=lambda pin: pin.time.timestamp() if pin.time else 0.0))

    def remove(self, target: str) -> tuple[Pin, ...]:
        """Remove and return the pin of the job `target`, or those whose digest begins with it.

        Raises:
            UsageError: no pin matches, or those of several modules do.
        """
        pin_names = {
            pin_info: name
            for pin_info in self._list()
            if (name := keys.parse_pin_key(pin_info.key))
        }
        matches = [pin_info for pin_info, name in pin_names.items() if name.job_id == target]
        if not matches and len(target) >= _MIN_PREFIX_DIGITS:
            matches = [
                pin_info
                for pin_info, name in pin_names.items()
                if name.digest.startswith(target.lower())
            ]
            if len({pin_names[pin_info].digest for pin_info in matches}) > 1:
                raise UsageError(f"several pinned modules begin with {target}: give more digits")
        if not matches:
            raise UsageError(
                f"no pin matches the job or digest {target[:80]!a}: 'tinymlaas store pins' lists "
                "them"
            )
        removed = tuple(map(self._read, matches))
        for info in matches:
            self._store.delete(info.key)
        return removed

    def _list(self) -> list[ObjectInfo]:
        return list(self._store.list(keys.pins(self._tenant)))

    def _write(self, pin: Pin) -> Pin:
        dated = pin.model_copy(update={"time": datetime.now(UTC).replace(microsecond=0)})
        key = keys.pin(self._tenant, pin.digest, pin.job_id)
        self._store.put_if_absent(key, dated.model_dump_json().encode())
        return dated

    def _read(self, info: ObjectInfo) -> Pin:
        name = keys.parse_pin_key(info.key)
        assert name is not None  # noqa: S101 - nothing else is in that folder
        pin = Pin(digest=name.digest, job_id=name.job_id)
        if info.size <= _MAX_PIN_BYTES:
            with contextlib.suppress(ObjectNotFound, ValidationError):
                details = parse_stored(self._store.get(info.key), Pin)
                return details.model_copy(update={"digest": pin.digest, "job_id": pin.job_id})
        return pin


def find_pinned(
    store: ObjectStore,
    stored_keys: Collection[Key],
    images: ImageModels | None = None,
    work: BulkWork | None = None,
) -> set[Key]:
    """Return the files of modules and the job records in `stored_keys` that pins or rollouts keep.

    A tenant can keep only the modules that it has got. Calls that share `images` read each
    image and provenance once.

    Raises:
        StoreError: the store cannot be read.
    """
    images = {} if images is None else images
    digests: dict[str, set[str]] = defaultdict(set)  # of modules and of models, by tenant
    pinned_keys = set()
    for key in stored_keys:
        if (pin := keys.parse_pin_key(key)) is not None:
            digests[pin.tenant].add(pin.digest)
            if pin.job_id is not None:
                pinned_keys.add(keys.job_result(pin.tenant, pin.job_id))
        elif (image := _FLEET_IMAGE.match(key.path)) is not None:
            if key not in images:
                with contextlib.suppress(ObjectNotFound, ObjectDamaged):
                    images[key] = _model_of_image(_read_first_chunk(store, key))
            if (model := images.get(key)) is not None:
                digests[image[1]].add(model)
    # Group the files by module, and keep a module if its owner has pinned it or its model.
    modules: dict[keys.ModuleCopy, list[Key]] = defaultdict(list)
    for key in stored_keys:
        if (copy := keys.module_of(key)) is not None:
            modules[copy].append(key)
    pins_of = {copy: digests.get(_owner_of(store, copy) or "", set()) for copy in modules}
    # A module's model is cached in `images` under the key of its first file.
    unread = {
        files[0]: files
        for copy, files in modules.items()
        if pins_of[copy] and copy.digest not in pins_of[copy] and files[0] not in images
    }
    images.update(
        (work or BulkWork()).map("read", lambda key: read_model_digest(store, unread[key]), unread)
    )
    for copy, files in modules.items():
        if copy.digest in pins_of[copy] or images.get(files[0]) in pins_of[copy]:
            pinned_keys.update(files)
    return {key for key in pinned_keys if key in stored_keys}


def find_pinned_now(store: ObjectStore, files: Collection[Key], images: ImageModels) -> set[Key]:
    """Return those `files` of modules that are kept by the pins and rollouts stored right now.

    Raises:
        StoreError: the store cannot be read.
    """
    copies = set(filter(None, map(keys.module_of, files)))
    stored_keys = dict.fromkeys(files)
    for tenant in filter(None, {_owner_of(store, copy) for copy in copies}):
        # Images first: a rollout that is deleted leaves its pin before its images go.
        for prefix in (f"{keys.FLEETS}{tenant}/images/", keys.pins(tenant)):
            stored_keys |= dict.fromkeys(info.key for info in store.list(prefix))
    return find_pinned(store, stored_keys, images)


def read_model_digest(store: ObjectStore, files: Collection[Key]) -> str | None:
    """Return the model that the provenance among a module's `files` names, without verifying it.

    Raises:
        StoreError: the store cannot be read.
    """
    for key in filter(keys.signer_of, files):
        with contextlib.suppress(ObjectNotFound, ValueError, KeyError, TypeError, RecursionError):
            statement = json.loads(base64.b64decode(json.loads(store.get(key))["payload"]))
            return str(statement["predicate"]["buildDefinition"]["externalParameters"]["model"])
    return None


def _owner_of(store: ObjectStore, copy: keys.ModuleCopy) -> str | None:
    """Return who may pin `copy`. In a laptop's folder, the shared copies are its user's."""
    return copy.tenant or (LOCAL_TENANT if isinstance(store, DirectoryStore) else None)


def _read_first_chunk(store: ObjectStore, key: Key) -> bytes:
    """Return an object's first piece. In a bucket, tenants can write objects of any size."""
    if isinstance(store, StreamingStore):
        return next(store.pieces(key)[1], b"")
    return store.get(key)


def _model_of_image(data: bytes) -> str | None:
    """Return the digest of an image's model; None for a firmware."""
    header_match = _IMAGE_HEADER.match(data)
    return None if header_match is None else header_match[1].hex()
