"""Has SeaweedFS remove the bytes of deleted objects from its files.

It appends objects to volumes, and a deletion only marks them. By itself it compacts a volume once
30% of it are deleted, which may be never. For its routes, see weed/server/master_server.go.

The URL of a private farm's master ends with ``?certificate=FILE``. That file has the one
certificate that the master shows and demands, and its key.
"""

from __future__ import annotations

import http.client
import json
import ssl
import time
import urllib.request
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl

from tinymlaas.contract.errors import StoreError

MASTER_VARIABLE = "TINYMLAAS_SEAWEEDFS_MASTER"
# The filer passes deletions on every 1.123 s (weed/filer/filer_deletion.go), and the volume server
# reports to the master every 5 s.
_REPORT_SECONDS = 8.0
# The share of deleted bytes from which a volume is compacted.
_ANY_GARBAGE = "0.000000001"  # with 0, volumes without any would be rewritten too
_STATUS_SECONDS = 30.0
_COMPACTION_SECONDS = 3600.0
_ROUNDS = 20
_ROUND_SECONDS = 3.0


@dataclass(frozen=True)
class _Volume:
    deleted_bytes: int
    compactions: int

    def is_purged_since(self, earlier: _Volume) -> bool:
        """Return whether the objects that were deleted at the snapshot `earlier` are off the disk.

        That is certain if no deleted bytes are left, or after two more compactions. One is not
        enough, because it may have begun before the snapshot.
        """
        return not self.deleted_bytes or self.compactions >= earlier.compactions + 2


def compact(master: str, bucket: str) -> None:
    """Compact the volumes of `bucket`, and wait until all deleted objects are off the disk.

    Raises:
        StoreError: `master` is not the URL of this bucket's master, or it does not compact.
    """
    time.sleep(_REPORT_SECONDS)
    # `left` are the volumes that may still hold deleted bytes.
    left = before = _read_volumes(master, bucket)
    if not before:
        raise StoreError(f"the SeaweedFS in {MASTER_VARIABLE} has no bucket {bucket}: correct it")
    for _ in range(_ROUNDS):
        left = {
            name: volume
            for name, volume in _read_volumes(master, bucket).items()
            if name in left and not volume.is_purged_since(before[name])
        }
        if not left:
            return
        # It answers at once, and does nothing, if a compaction is running already.
        _ask(master, f"/vol/vacuum?garbageThreshold={_ANY_GARBAGE}", _COMPACTION_SECONDS)
        time.sleep(_ROUND_SECONDS)
    raise StoreError(
        f"SeaweedFS has not compacted {len(left):,} of its volumes: see its log, make room on its "
        "disk, and run the command again"
    )


def _read_volumes(master: str, bucket: str) -> dict[tuple[str, int], _Volume]:
    """Return the bucket's volumes by their server and number."""
    status = _ask(master, "/vol/status", _STATUS_SECONDS)
    try:
        return {
            (server, volume["Id"]): _Volume(volume["DeletedByteCount"], volume["CompactRevision"])
            for centre in status["Volumes"]["DataCenters"].values()
            for rack in centre.values()
            for server, volumes in rack.items()
            for volume in volumes
            if volume["Collection"] == bucket
        }
    except (KeyError, TypeError, AttributeError):
        raise StoreError(
            f"{MASTER_VARIABLE} does not name the master of a SeaweedFS. Set it to the master's "
            "address"
        ) from None


def _tls_context(certificate: str | None) -> ssl.SSLContext | None:
    if certificate is None:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(certificate)
    context.load_cert_chain(certificate)
    return context


def _ask(master: str, path: str, seconds: float) -> Any:
    try:
        if not master.startswith(("http://", "https://")):
            raise ValueError("write it like http://127.0.0.1:9333")
        address, _, query = master.partition("?")
        context = _tls_context(dict(parse_qsl(query)).get("certificate"))
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        )
        with opener.open(address.rstrip("/") + path, timeout=seconds) as answer:
            return json.load(answer)
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise StoreError(
            f"cannot ask the master in {MASTER_VARIABLE}: {error}. Check that address, and that "
            "the master runs"
        ) from None
