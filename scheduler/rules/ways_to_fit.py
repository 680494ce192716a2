"""Lists the changes that might let a model fit, for a worker to plan with our own compiler.

They are a second RAM of the chip, int8, external memory, and larger boards of the same maker.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass

from tinymlaas.contract.compiler_names import (
    CAPACITY,
    FAST_RAM,
    FAST_REGION,
    MEMORIES,
    RAM_LIMIT,
    WEIGHTS_BLOCK,
)
from tinymlaas.contract.device import DeviceProfile, MemoryKind
from tinymlaas.contract.errors import UnknownBoard, UsageError
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.pool_messages import ModelFile
from tinymlaas.contract.job.way_plans import PlanWaysTask, WaySearch, WayTrial
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results import ways
from tinymlaas.contract.results.ways import WayToFit
from tinymlaas.scheduler.rules.board_options import board_options
from tinymlaas.scheduler.rules.memory_misses import MemoryMiss, find_room, list_memory_needs
from tinymlaas.scheduler.rules.nearest_miss import measure_excess
from tinymlaas.scheduler.rules.plan import Plan
from tinymlaas.scheduler.work_items import candidate_of
from tinymlaas.targets import external_memory
from tinymlaas.targets.derived_profiles import Derived

_OTHER_BOARDS = 3  # that are offered
_EXTERNAL_MEGABYTES = 8  # a usual size of an external memory; it is doubled until it is enough


def find_own_miss(plan: Plan) -> MemoryMiss | None:
    """Return our own compiler's candidate that is nearest, among the too large and too slow."""
    limits = plan.order.race.limits
    for miss in list_memory_needs(plan, limits):
        if miss.excess <= 1 and not measure_excess(miss.report, limits):
            continue
        build = miss.row.build
        # The compiler whose sizes the pool `prepare` can predict is the one that it plans with.
        is_plannable = build and build.abilities.sizes_compression and build.abilities.ram_limit
        if build and is_plannable and miss.report.kernels not in build.abilities.spare_kernels:
            return miss
    return None


def make_ways_task(
    order: CompileOrder, miss: MemoryMiss, boards: Iterable[DeviceProfile]
) -> PlanWaysTask | None:
    """Return the task that plans the ways for a job; None if there is none to try.

    `boards` are those of the same maker.
    """
    if miss.row.build is None:
        return None
    job = candidate_of(miss.row.build)
    summary = job.task.summary
    trials = _Trials(order, miss)
    board = miss.board
    board_room = find_room(board, Limits())
    lacks_flash = miss.flash_bytes > board_room.flash_bytes
    lacks_ram = miss.ram_bytes > board_room.ram_bytes
    searches = []
    if lacks_ram and not lacks_flash:
        searches.append(WaySearch(trials=tuple(trials.in_two_memories(ways.TWO_MEMORIES))))
    if summary.is_float and not summary.stays_float and not order.quantises:
        as_int8 = (trials.make(ways.INT8, board, order.options), *trials.in_two_memories(ways.INT8))
        searches.append(WaySearch(trials=tuple(filter(None, as_int8))))
    if lacks_flash or lacks_ram:
        external = trials.with_external_memory(flash=lacks_flash, ram=lacks_ram)
        searches.append(WaySearch(trials=(external,) if external else ()))
        searches.append(WaySearch(trials=tuple(trials.on_boards(boards)), count=_OTHER_BOARDS))
    if not any(search.trials for search in searches):
        return None
    limits = order.race.limits
    hop_seconds = 1 / miss.row.hops_per_second if miss.row.hops_per_second else None
    return PlanWaysTask(
        model=ModelFile(digest=job.static_digest),
        stream=summary.stream.asked if summary.stream else None,
        features=order.features,
        least_ram_bytes=miss.ram_bytes if lacks_ram else 0,
        max_seconds=min(filter(None, (limits.seconds, hop_seconds)), default=None),
        max_instructions=limits.instructions,
        searches=tuple(searches),
    )


@dataclass(frozen=True)
class _Trials:
    """Makes the trials for the `order` whose nearest candidate is `miss`."""

    order: CompileOrder
    miss: MemoryMiss

    def make(
        self,
        kind: str,
        board: DeviceProfile,
        user_options: Mapping[str, str],
        board_name: str | None = None,
    ) -> WayTrial | None:
        """Return the trial of the order with this board and options; None if they do not agree."""
        try:
            implied_options = board_options(board, user_options)
        except UsageError:
            return None
        limits = self.order.race.limits
        options = {"objective": self.order.objective.value, **self._common_options()}
        options |= {**user_options, **implied_options}
        if limits.ram_bytes is not None:
            options[RAM_LIMIT] = str(limits.ram_bytes)
        added_options = {
            name: value
            for name, value in user_options.items()
            if self.order.options.get(name) != value
        }
        way = WayToFit(
            kind=kind,
            board=board_name,
            options=added_options,
            int8=kind == ways.INT8,
            flash_bytes=0,
            ram_bytes=0,
        )
        return WayTrial(
            way=way,
            target=board.capability_class(),
            options=options,
            room=find_room(board, limits, int(options.get(FAST_RAM, 0))),
            timing=board.timing,
            clock_hz=board.clock_hz,
        )

    def _common_options(self) -> dict[str, str]:
        """Return the compiler's options that follow from --updatable and --capacity."""
        options = self.miss.report.options
        common_options = {name: options[name] for name in (WEIGHTS_BLOCK,) if name in options}
        if (capacity := self.order.build_options().get(CAPACITY)) is not None:
            common_options[CAPACITY] = str(capacity)
        return common_options

    def in_two_memories(self, kind: str) -> Iterator[WayTrial]:
        """Yield a trial for each further RAM of the chip: its fast one, then the largest."""
        board = self.miss.board
        if FAST_RAM in self.order.options:  # the user has set how much of a region may be taken
            return
        fast_name = board.timing.fast_ram if board.timing else ""
        regions = [region for region in board.memory if region.kind is MemoryKind.RAM]
        regions.sort(key=lambda region: (region.name != fast_name, -region.length))
        for region in regions:
            options = {**self.order.options, MEMORIES: "two", FAST_REGION: region.name}
            if trial := self.make(kind, board, options):
                yield trial

    def with_external_memory(self, *, flash: bool, ram: bool) -> WayTrial | None:
        """Return the trial with external flash, RAM or both; None if the chip cannot have them."""
        board = self.miss.board
        additions: dict[str, str | None] = {}
        for is_lacking, kind, needed_bytes in (
            (flash, MemoryKind.FLASH, self.miss.flash_bytes),
            (ram, MemoryKind.RAM, self.miss.ram_bytes),
        ):
            megabytes = _EXTERNAL_MEGABYTES
            while megabytes << 20 < 2 * needed_bytes:
                megabytes *= 2
            names = external_memory.list_additions(board, kind) if is_lacking else []
            additions |= dict.fromkeys(names[:1], f"{megabytes}M")
        all_additions = {**external_memory.find_additions(board), **additions}
        name = external_memory.join_additions(board.name, all_additions)
        with suppress(UnknownBoard):
            if len(additions) == flash + ram:
                larger = external_memory.add_memories(name, Derived(board, {}), additions).profile
                return self.make(ways.EXTERNAL_MEMORY, larger, self.order.options, name)
        return None

    def on_boards(self, boards: Iterable[DeviceProfile]) -> Iterator[WayTrial]:
        """Yield a trial for each other microcontroller among the `boards`, the smallest first."""
        own_board = self.miss.board
        rivals = [
            board
            for board in boards
            if board.name != own_board.name
            if board.memory and not board.accelerator and not board.chip
        ]
        trials = (self.make(ways.OTHER_BOARD, x, self.order.options, x.name) for x in rivals)
        yield from sorted(filter(None, trials), key=_memory_size)


def _memory_size(trial: WayTrial) -> tuple[int, int]:
    target = trial.target
    return target.capacity(MemoryKind.FLASH) or 0, target.capacity(MemoryKind.RAM) or 0
