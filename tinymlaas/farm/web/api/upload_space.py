"""Shares the space for request bodies fairly between tenants.

Any tenant may use all of the space while it is free. When it runs out, each tenant that is
uploading is entitled to an equal share. A tenant whose uploads fit into its share takes space back
from the tenant that holds the most; any other upload is refused. Only uploads beyond a share are
ever interrupted, so two tenants cannot keep interrupting each other.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from tinymlaas.farm.web.status.http import Busy

_RELEASE_SECONDS = 10.0  # for an interrupted request to give its space back


@dataclass(eq=False)
class Reservation:
    """The space of one request's body. `announced` is its Content-Length, or 0 without one."""

    tenant: str
    announced: int
    interrupt: Callable[[], None]
    size: int = 0
    interrupted: bool = False


class UploadSpace:
    """Counts the bytes of all request bodies against one limit. Use it on one event loop."""

    def __init__(self, capacity: int) -> None:
        """Begin with `capacity` free bytes."""
        self._capacity = capacity
        self._claims: list[Reservation] = []  # the oldest first
        self._held = 0
        self._released = asyncio.Event()

    @contextlib.contextmanager
    def claim(
        self, tenant: str, announced: int, interrupt: Callable[[], None]
    ) -> Iterator[Reservation]:
        """Hold space for one body. `interrupt` is called if the request must end soon."""
        claim = Reservation(tenant, announced, interrupt)
        self._claims.append(claim)
        try:
            yield claim
        finally:
            self._claims.remove(claim)
            self._held -= claim.size
            self._released.set()

    async def grow(self, claim: Reservation, count: int) -> None:
        """Add `count` bytes to `claim`, and return when there is room for them.

        Raises:
            Busy: the space is full and the tenant is over its share, or no room was made in time.
        """
        claim.size += count
        self._held += count
        if self._held <= self._capacity:
            return
        try:
            async with asyncio.timeout(_RELEASE_SECONDS):
                while self._held > self._capacity:
                    if claim.interrupted or not self._is_within_share(claim.tenant):
                        raise Busy
                    self._make_room()
                    self._released.clear()
                    await self._released.wait()
        except TimeoutError:
            raise Busy from None

    def _is_within_share(self, tenant: str) -> bool:
        tenants = {claim.tenant for claim in self._claims}
        tenant_claims = (claim for claim in self._claims if claim.tenant == tenant)
        return sum(
            max(claim.announced, claim.size) for claim in tenant_claims
        ) <= self._capacity // len(tenants)

    def _make_room(self) -> None:
        """Interrupt the newest uploads of the tenants that hold the most, until the rest fits."""
        staying = [upload for upload in self._claims if upload.size and not upload.interrupted]
        bytes_by_tenant: Counter[str] = Counter()
        for claim in staying:
            bytes_by_tenant[claim.tenant] += claim.size
        while bytes_by_tenant.total() > self._capacity:
            ((largest, _),) = bytes_by_tenant.most_common(1)
            newest = next(upload for upload in reversed(staying) if upload.tenant == largest)
            staying.remove(newest)
            bytes_by_tenant[largest] -= newest.size
            newest.interrupted = True
            newest.interrupt()
