"""Defines the task that plans changes to a job whose model is too large, to see which would fit."""

from __future__ import annotations

from tinymlaas.contract.base import Model
from tinymlaas.contract.device import CapabilityClass, Timing
from tinymlaas.contract.front_ends.features import GivenFeatures
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.job.pool_messages import ModelFile
from tinymlaas.contract.results.ways import WayToFit


class Room(Model):
    """The bytes that a module may take: of flash, of the arena's region, and of all its RAM."""

    flash_bytes: int
    arena_bytes: int
    ram_bytes: int


class WayTrial(Model):
    """One change to plan. Its `way` has no figures yet.

    `options` are all those of our compiler, and `timing` and `clock_hz` those of the way's board.
    """

    way: WayToFit
    target: CapabilityClass
    options: dict[str, str]
    room: Room
    timing: Timing | None
    clock_hz: int | None


class WaySearch(Model):
    """Trials that are planned in their order, until `count` of them fit."""

    trials: tuple[WayTrial, ...]
    count: int = 1


class PlanWaysTask(Model):
    """Plan the `searches` for a `model` with static shapes, and its stream and features.

    `least_ram_bytes` is what the rejected job has shown that the model needs in any schedule, or 0.
    A way that may take more than `max_seconds` or `max_instructions` does not count.
    """

    model: ModelFile
    stream: StreamRequest | None
    features: GivenFeatures | None
    least_ram_bytes: int
    max_seconds: float | None
    max_instructions: int | None
    searches: tuple[WaySearch, ...]
