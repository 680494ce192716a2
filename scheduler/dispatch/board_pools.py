"""Keeps track of the pools whose workers own a real board.

An *offer* is what a worker says of its board: the name, the clock, the tenants that may use it,
and any `problem` that keeps it from working.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping

from tinymlaas.contract.job.pool_messages import PoolDescription, WorkerStanding
from tinymlaas.contract.module.board_times import BoardOffer

_RECALLED = ""  # in place of a worker's name, for an offer from the store


class BoardPools:
    """The board of each pool, as the operator has declared it, and what its workers offer.

    The last offers of a pool stay known while it has no workers.
    """

    def __init__(self, boards: Mapping[str, str], worker_seconds: float) -> None:
        """Start with no offer. A worker counts as gone after `worker_seconds` of silence."""
        self.boards = dict(boards)  # the name of each pool's board, by pool
        self._worker_seconds = worker_seconds
        # By pool and worker, each with the time of its heartbeat.
        self._offers: dict[str, dict[str, tuple[BoardOffer, float]]] = {}

    def on_heartbeat(self, heartbeat: WorkerStanding, now: float) -> PoolDescription | None:
        """Record which board a worker offers.

        If the offer is new, return a description to store.
        """
        offer = heartbeat.board
        pool = heartbeat.pool
        if offer is None or pool not in self.boards:
            return None
        known_offers = self.offers(pool)
        if offer.clock_hz is None and known_offers and known_offers[0].board == offer.board:
            # A worker that starts without its board must not hide the stored measurements.
            offer = offer.model_copy(update={"clock_hz": known_offers[0].clock_hz})
        earlier_offers = self._offers.get(pool, {}).items()
        recent = {
            name: dated_offer
            for name, dated_offer in earlier_offers
            if now - dated_offer[1] <= self._worker_seconds
        }
        self._offers[pool] = recent | {heartbeat.worker: (offer, now)}
        if _without_problem(offer) in map(_without_problem, known_offers):
            return None
        return PoolDescription(pool=pool, service=heartbeat.service, board=_without_problem(offer))

    def load_stored_description(self, description: PoolDescription) -> None:
        """Load a board pool's description from the store, unless a worker has already sent one."""
        if description.board is not None and description.pool in self.boards:
            self._offers.setdefault(description.pool, {_RECALLED: (description.board, -math.inf)})

    def offers(self, pool: str) -> list[BoardOffer]:
        """Return the boards that the workers of `pool` last announced, the working ones first."""
        announced_offers = (offer for offer, _ in self._offers.get(pool, {}).values())
        return sorted(announced_offers, key=lambda offer: offer.problem is not None)

    def boards_for_tenant(self, pool: str, tenant: str) -> list[BoardOffer]:
        """Return the boards announced by the workers of `pool` that `tenant` may use."""
        return [
            offer for offer in self.offers(pool) if offer.is_usable_by(self.boards[pool], tenant)
        ]

    def choose_pool(self, board: str, tenant: str, works: Callable[[str], bool]) -> str | None:
        """Return a pool that offers `board` to `tenant`, or None if there is none.

        Pools for which `works` is true are preferred. The last choice is a pool that has never had
        a worker: its tenants are not known yet, and its worker will refuse the task if it must.
        """
        pools = [pool for pool, name in sorted(self.boards.items()) if name == board]
        serving = [pool for pool in pools if self.boards_for_tenant(pool, tenant)]
        unknown = [pool for pool in pools if not self.offers(pool)]
        return next(iter([*filter(works, serving), *serving, *unknown]), None)

    def why_no_pool(self, board: str, tenant: str) -> str:
        """Return a message that explains why no worker pool offers `board` to `tenant`."""
        pools = [pool for pool, name in sorted(self.boards.items()) if name == board]
        if not pools:
            return f"no worker owns a {board}"
        for pool in pools:
            if any(offer.board == board for offer in self.offers(pool)):
                return f"the owner of pool {pool} has not given access to the tenant {tenant}"
        return f"pool {pools[0]} has a {self.offers(pools[0])[0].board}, not a {board}"

    def why_unusable(self, pool: str, now: float) -> str:
        """Return why no board of `pool` takes tasks."""
        for offer, offer_time in self._offers.get(pool, {}).values():
            if offer.problem is not None and now - offer_time <= self._worker_seconds:
                return offer.problem
        return "it has no worker"


def _without_problem(offer: BoardOffer) -> BoardOffer:
    return offer.model_copy(update={"problem": None})
