"""Checks that the S3 server implements conditional writes (If-None-Match) and grants us access.

Conditional writes decide which writer is first. If a server lacks them or has a race in them, two
workers could both believe that they stored an outcome first. So the server is tested before first
use, with concurrent writers.
"""

from __future__ import annotations

import secrets
import threading
from collections import deque
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from tinymlaas.contract.errors import StoreError
from tinymlaas.storage.port import StoreUnavailable
from tinymlaas.storage.s3_client import http_status_of, translate_errors

_WRITERS = 4
_ROUNDS = 2
_ROUND_TRIES = 3  # the first write to a new bucket may take longer than its time-out
_FOLDER = ".probe"  # no key of the layout begins with a dot
_RECORD_PATH = f"{_FOLDER}/record"
_RECORD_BYTES = 16 << 10  # a job's record has some kilobytes, and a jumbo frame has nine


def check_conditional_writes(client: Any, bucket: str, prefix: str = "") -> None:
    """Check that exactly one of several concurrent conditional PUTs wins, in a few rounds.

    Raises:
        StoreError: the server does not do that and must not be used.
        StoreUnavailable: it does not answer.
    """
    with ThreadPoolExecutor(_WRITERS) as pool:
        for _ in range(_ROUNDS):
            if not any(_run_put_round(client, bucket, prefix, pool) for _ in range(_ROUND_TRIES)):
                raise StoreUnavailable("a response of the S3 server was lost; try again")


class AccessProbe:
    """Checks again and again that folders can be written and read.

    Roles may not delete everywhere, so each folder keeps one empty object. The write is conditional
    and so stores it only once; the server checks the right before the condition.
    """

    def __init__(self, client: Any, bucket: str, prefix: str, folders: Iterable[str]) -> None:
        """Prepare to check `folders`, without a request."""
        self._client = client
        self._bucket = bucket
        self._prefix = prefix
        self._folders = deque(folders)
        self._passed = False

    def check(self) -> None:
        """Check all folders at first and after a failure, and otherwise the next one in turn.

        Any folder shows a fault of the credentials, the bucket or the server.

        Raises:
            StoreFault: the server refuses.
            StoreUnavailable: it does not answer.
        """
        folders = list(self._folders)[: 1 if self._passed else None]
        self._passed = False
        for path in (folder + _FOLDER for folder in folders):
            with translate_errors("write", path):
                create_object(self._client, self._bucket, self._prefix + path, b"")
            with translate_errors("read", path):
                self._client.get_object(Bucket=self._bucket, Key=self._prefix + path)["Body"].read()
        self._folders.rotate(-1)
        self._passed = True


def check_record_passes(client: Any, bucket: str, prefix: str) -> None:
    """Send and read as many bytes as a job's record has: a link may lose only large packets.

    The write is conditional, so a bucket with versions keeps only the first.

    Raises:
        StoreFault: the server refuses.
        StoreUnavailable: it does not answer.
    """
    with translate_errors("write", _RECORD_PATH):
        create_object(client, bucket, prefix + _RECORD_PATH, secrets.token_bytes(_RECORD_BYTES))
    with translate_errors("read", _RECORD_PATH):
        client.get_object(Bucket=bucket, Key=prefix + _RECORD_PATH)["Body"].read()


def send_probes_whole(client: Any) -> None:
    """Make `client` send the body of each write of `check_record_passes`.

    botocore adds ``Expect: 100-continue`` to a PUT, and holds the body back until the server
    agrees. Once the object exists, the server refuses the conditional write by its headers alone.
    No large packet would then be sent, so that header is removed.
    """

    def remove_expect_header(request: Any, **_: object) -> None:
        if request.url.endswith(_RECORD_PATH):
            del request.headers["Expect"]

    client.meta.events.register("before-sign.s3.PutObject", remove_expect_header)


def write_probe(client: Any, bucket: str, prefix: str, folder: str, size: int) -> None:
    """Replace the probe of `folder` by `size` bytes, random so that no server compresses them.

    `AccessProbe` downloads this object. In a folder that it checks, write 0 bytes afterwards.

    Raises:
        StoreFull: the server has no room for them.
        StoreError: it refuses them, or does not answer.
    """
    path = folder + _FOLDER
    with translate_errors("write", path):
        client.put_object(Bucket=bucket, Key=prefix + path, Body=secrets.token_bytes(size))


def _run_put_round(client: Any, bucket: str, prefix: str, pool: ThreadPoolExecutor) -> bool:
    """Let writers race for one key; return False if that has shown nothing."""
    key = f"{prefix}{_FOLDER}/{secrets.token_hex(16)}"
    start_together = threading.Barrier(_WRITERS)

    def write(number: int) -> bool:
        start_together.wait()
        return create_object(client, bucket, key, b"%d" % number)

    with translate_errors("probe", f"the bucket {bucket}"):
        try:
            won = [
                number for number, has_won in enumerate(pool.map(write, range(_WRITERS))) if has_won
            ]
            stored = client.get_object(Bucket=bucket, Key=key)["Body"].read()
            late = create_object(client, bucket, key, b"late")
        finally:
            client.delete_object(Bucket=bucket, Key=key)
    # `won` lists the writers that were told they are first. `late` is whether a later write won.
    if not won and not late:  # the winner's answer was lost, and its retry met its own object
        return False
    if len(won) != 1 or late or stored != b"%d" % won[0]:
        raise StoreError(
            f"the S3 server does not honour conditional writes (If-None-Match). Of {_WRITERS} "
            f"writers at once {len(won)} won, {'and' if late else 'but not'} one that came later. "
            "Use a server that does, such as AWS S3 or SeaweedFS, and on Ceph 16 a bucket without "
            "versioning"
        )
    return True


def create_object(client: Any, bucket: str, key: str, data: bytes) -> bool:
    """Write an object unless it exists; return False if the server refuses that condition."""
    from botocore.exceptions import ClientError

    try:
        client.put_object(Bucket=bucket, Key=key, Body=data, IfNoneMatch="*")
    except ClientError as error:
        if http_status_of(error) in {409, 412}:
            return False
        raise
    return True
