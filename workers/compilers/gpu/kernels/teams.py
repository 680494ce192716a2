"""Divides a GPU kernel's outputs among its threads. A *team* of threads shares one output's sum."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from tinymlaas.workers.compilers.gpu.kernels.epilogue import Epilogue
from tinymlaas.workers.compilers.gpu.language.expressions import (
    Condition,
    Expr,
    Operand,
    all_of,
    is_below,
    keep_below,
    select,
)
from tinymlaas.workers.compilers.gpu.language.kernel import BLOCK, MAX_THREADS, THREAD, GpuKernel

_BLOCK_THREADS = 128
_BUSY_THREADS = 1 << 16  # what keeps a large GPU busy
_MAX_SERIAL_TERMS = 25  # fewer loads than this overlap so well that a barrier would cost more
_UNROLLED_TERMS = 32
_USUAL_TEAM_LIMIT = 32


def choose_team_size(items: int, terms: int, *, in_order: bool = False) -> int:
    """Return how many threads share the `terms` of each of the `items`."""
    if in_order or terms <= _MAX_SERIAL_TERMS:
        return 1
    size = 1
    # Each member adds up the sums of all members, so a larger team pays only for very many terms.
    while (
        size < MAX_THREADS
        and items * size < _BUSY_THREADS
        and terms >= size * (4 if size < _USUAL_TEAM_LIMIT else size // 2)
    ):
        size *= 2
    return size


class Team:
    """A thread's view of the `size` threads that work on the same one of a kernel's items.

    Attributes:
        item: The team's item. Surplus teams repeat the last one, and must not store anything.
        member: The thread's number within its team.
        has_item: The condition that the team is not surplus.
    """

    def __init__(self, k: GpuKernel, items: int, size: int = 1, *, is_interleaved: bool = False):
        """Set the kernel's threads. If `is_interleaved`, neighbouring threads have other items."""
        self._kernel = k
        self._size = size
        teams = min(max(_BLOCK_THREADS // size, 1), items)
        k.threads = teams * size
        k.blocks = -(-items // teams)
        if is_interleaved:
            self.member, team = k.unravel_index(THREAD, (size, teams))
        else:
            team, self.member = k.unravel_index(THREAD, (teams, size))
        self._member_stride = teams if is_interleaved else 1
        self._first_thread = team if is_interleaved else team * size
        item = k.let(BLOCK * teams + team)
        self.has_item = is_below(item, items, k.blocks * teams)
        self.item = k.let(keep_below(item, items, k.blocks * teams))

    @property
    def is_writer(self) -> Condition:
        """The condition that this is the one thread which stores what its whole team knows."""
        return all_of(self.has_item, is_below(self.member, 1, self._size))

    @contextmanager
    def share_out(self, terms: int) -> Iterator[tuple[Expr, Condition]]:
        """Loop over this member's terms; yield a term, and the condition that it is no repeat."""
        k = self._kernel
        turns = -(-terms // self._size)
        with k.loop(turns, _UNROLLED_TERMS) as turn:
            term = k.let(turn * self._size + self.member)
            end = turns * self._size
            yield k.let(keep_below(term, terms, end)), is_below(term, terms, end)

    def fold(
        self,
        terms: int,
        starts: Sequence[Operand],
        take_term: Callable[[Expr, Sequence[Expr]], Sequence[Expr]],
        merge: Callable[[Expr, Expr], Expr],
    ) -> list[Expr]:
        """Return totals over all terms, which every member then knows.

        Each member begins its totals with `starts`. `take_term` gets a term and the totals, and
        returns the new totals. `merge` joins the totals of two members.
        """
        k = self._kernel
        totals = [k.declare(start) for start in starts]
        with self.share_out(terms) as (term, is_new):
            for total, new_total in zip(totals, take_term(term, totals), strict=True):
                k.assign(total, select(is_new, new_total, total))
        if self._size > 1:
            arrays = [k.share(total.type, k.threads) for total in totals]
            for array, total in zip(arrays, totals, strict=True):
                array[THREAD] = total
            k.barrier()
            totals = [k.declare(array[self._first_thread]) for array in arrays]
            with k.loop(self._size - 1, _UNROLLED_TERMS) as other_member:
                position = self._first_thread + (other_member + 1) * self._member_stride
                for array, total in zip(arrays, totals, strict=True):
                    k.assign(total, merge(total, k.let(array[position])))
        return [k.let(total) for total in totals]


def list_lanes(item: Expr, lanes: int) -> list[Expr]:
    """Return the indices of the elements that make up an item."""
    return [item * lanes + lane for lane in range(lanes)]


def write_each_element(
    k: GpuKernel, epilogue: Epilogue, compute: Callable[[Expr], Expr | None]
) -> None:
    """Write a kernel whose threads work alone; `compute` gives the element at an index."""
    lanes = epilogue.usual_lanes
    team = Team(k, epilogue.group.size // lanes)
    indices = list_lanes(team.item, lanes)
    for index in indices:
        epilogue.prefetch(index)
    epilogue.write(indices, [compute(index) for index in indices], team.has_item)
