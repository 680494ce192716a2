"""Plays a rollout with default options, on the trained models of `trained_world.py`."""

from __future__ import annotations

import ctypes
import math
import struct
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import numpy as np

from tests.support.devices.rollouts.trained_world import DAY, World
from tinymlaas.contract.fleets.device_report import decode_state
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceStatus, Fault
from tinymlaas.contract.fleets.field import AnswerComparison, Counters
from tinymlaas.contract.fleets.rollout_order import RolloutImage, RolloutOrder
from tinymlaas.contract.fleets.rollout_status import RolloutStatus, Step
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.devices import tally
from tinymlaas.devices.rollout import Rollout
from tinymlaas.devices.simulation import AGENT
from tinymlaas.module.image import MEANINGS

_EPOCH = 1.7e9
_STEP_SECONDS = 15.0
_POLL_SECONDS = 30.0
_TRIAL_SUCCESSES = 10
_TRIAL_ERRORS = 3
_PAST_INFERENCES = 100
GAPS = np.arange(1024) // 32 * 4
"""The seconds for which the agent rests after each comparison."""
_TICK_SECONDS = 10  # an idle agent reads its clock no more often
_CODES = {meaning: code for code, meaning in MEANINGS.items()}
# Without --meaning, an image cannot tell values from logits, and says nothing.
_MEANINGS = {
    "digits": (Meaning.PROBABILITIES, Meaning.PROBABILITIES),
    "detector": (Meaning.SCORE, Meaning.SCORE),
    "anomaly": (None, Meaning.SCORE),
    "diabetes": (None, Meaning.VALUES),
    "friedman": (None, Meaning.VALUES),
    "wine": (Meaning.PROBABILITIES, Meaning.PROBABILITIES),
    "friedman2": (None, Meaning.VALUES),
}

CompareRows = Callable[..., None]


def build_comparer(folder: Path) -> CompareRows:
    """Compile the agent's comparison into `folder`, and return it as a function."""
    sources = Path(__file__).with_name("compare_rows.c"), AGENT / "module.c"
    library = folder / "compare.so"
    subprocess.run(
        ["gcc", "-O1", "-shared", "-fPIC", f"-I{AGENT}", *sources, "-o", library], check=True
    )
    return ctypes.CDLL(str(library)).compare_rows


def _count(outputs: np.ndarray, version: int, meaning: Meaning | None, until: float) -> Counters:
    finite = outputs[np.isfinite(outputs).all(1)]
    best = finite.argmax(1)
    top = finite.max(1)
    if outputs.shape[1] == 1:
        best = (top >= 0.5) * 1
        top = np.maximum(top, 1 - top)
    return Counters(
        version=version,
        inferences=len(outputs),
        errors=len(outputs) - len(finite),
        classes=np.bincount(best, minlength=16).tolist(),
        confidence=np.bincount(np.clip(top * 8, 0, 7).astype(int), minlength=8).tolist(),
        meaning=meaning,
        until=until,
    )


class UpdatedDevice:
    """A device that has got the new model at the time `began`, and compares it as agents do."""

    def __init__(self, world: World, number: int, began: float, meaning: Meaning | None) -> None:
        rests = np.ceil(GAPS[:-1] / _TICK_SECONDS) * _TICK_SECONDS
        inferences = np.maximum(np.ceil(rests / world.period), 1)
        self.times = began + np.cumsum([1, *inferences]) * world.period
        self.times = self.times[: max(1, np.searchsorted(self.times, DAY))]
        inputs = world.inputs(number, self.times)
        self.former = world.former(inputs)
        self.new = world.new(inputs)
        self.meaning = meaning
        # An agent skips the inputs that repeat the last one.
        self.distinct_inputs = 1 if world.at_rest else len(inputs)
        self.done = 0
        self.reported = began
        self.comparisons: tuple[AnswerComparison, ...] = ()
        self.sums = ctypes.create_string_buffer(196)
        failed = np.cumsum(~np.isfinite(self.new).all(1))
        passed = np.arange(1, len(failed) + 1) - failed
        self.trial = int(np.argmax((failed >= _TRIAL_ERRORS) | (passed >= _TRIAL_SUCCESSES))) + 1
        self.fails_trial = failed[self.trial - 1] >= _TRIAL_ERRORS

    def has_news(self, now: float) -> bool:
        """Return whether it reports by itself: after its trial, and when its count has doubled."""
        due = int(np.searchsorted(self.times, now, "right"))
        doubled = 16 <= due <= self.distinct_inputs and due.bit_length() > self.done.bit_length()
        return doubled or self.done < self.trial <= due

    def report(self, facts: DeviceFacts, now: float, compare: CompareRows) -> DeviceStatus:
        """Run the inferences up to `now`, and return what the server then knows of it."""
        due = int(np.searchsorted(self.times, now, "right"))
        self.reported = now
        if self.fails_trial and due >= self.trial:
            given_up = {"newest": 2, "module_fault": Fault.ERRORS, "fault_version": 2}
            self.times = self.times[:0]
            return DeviceStatus(facts=facts.model_copy(update=given_up), online=True, seen=now)
        former, new = (each[self.done : due].ctypes for each in (self.former, self.new))
        code = _CODES.get(self.meaning, 0)
        compared = min(due, self.distinct_inputs)
        compare(self.sums, code, former, new, max(compared - self.done, 0), self.new.shape[1])
        self.done = due
        sums = bytearray(self.sums.raw)
        struct.pack_into("<H", sums, 8, due - compared)
        sums[14] = compared < len(GAPS)
        state = decode_state(struct.pack("<20xI80x", 2) + sums)
        self.comparisons = tally.add_comparison(self.comparisons, state.comparison, 2, (now, now))
        running = {"version": 2, "newest": 2, "on_trial": due < self.trial}
        return DeviceStatus(
            facts=facts.model_copy(update=running),
            online=True,
            seen=now,
            counters=_count(self.new[:due], 2, self.meaning, _EPOCH + now),
            comparisons=self.comparisons,
        )


class Outcome(NamedTuple):
    """The last `status`, the devices that `ever` ran the model and that `still` do, and the
    `seconds` until it was first done. It `was_held` if it was held before that.
    """

    status: RolloutStatus
    ever: int
    still: int
    seconds: float
    was_held: bool


def _is_held(rollout: Rollout) -> bool:
    detail = rollout.status(()).detail
    return detail.overdue and detail.evidence is not None and detail.evidence.waiting


def simulate(world: World, compare: CompareRows) -> Outcome:
    """Drive one rollout as the device server's loop does, but without a network or a store."""
    meaning = _MEANINGS[world.task][world.stated]
    image = RolloutImage(
        **{"core": "host", "fpu": "none", "mve": "none", "dsp": False, "digest": "0" * 64},
        **{"bytes": 0, "arena_bytes": 0, "meaning": meaning},
    )
    order = RolloutOrder(
        rollout_id=f"net-{world.seed + 1}", model="net", version=2, images=(image,)
    )
    rollout = Rollout(order)
    names = [str(each) for each in range(world.size)]
    facts = {name: DeviceFacts(name=name, core="host", version=1, newest=1) for name in names}
    updated: dict[str, UpdatedDevice] = {}
    now = 0.0
    ever = 0
    done_at = math.inf
    was_held = False

    def show(status: DeviceStatus) -> None:
        rollout.on_device_status(status, _EPOCH + now)
        if status.facts.version == 1:
            updated.pop(status.facts.name, None)

    def carry_out(name: str) -> None:
        if rollout.progress[name].step is Step.RETURNING:
            show(DeviceStatus(facts=facts[name].model_copy(update={"newest": 2}), online=True))
        else:
            past = world.inputs(int(name), np.linspace(-DAY, 0, _PAST_INFERENCES))
            counters = _count(world.former(past), 1, meaning, _EPOCH + now)
            show(DeviceStatus(facts=facts[name], online=True, counters=counters))
            updated[name] = UpdatedDevice(world, int(name), now, meaning)
            show(updated[name].report(facts[name], now, compare))
        rollout.on_update_ended(name, _EPOCH + now)

    for name in names:
        show(DeviceStatus(facts=facts[name], online=True))
    while now < DAY and not (rollout.state in ("back", "stopped") and not updated):
        for name in rollout.advance(_EPOCH + now, lambda _: True):
            ever += rollout.progress[name].step is Step.UPDATING
            carry_out(name)
        done_at = min(done_at, now if rollout.state == "done" else math.inf)
        is_held = _is_held(rollout)
        was_held |= is_held and now < done_at
        if is_held:
            now += max(now / 20, _STEP_SECONDS)
        else:
            now += _STEP_SECONDS if rollout.state == "running" else max(now / 2, _STEP_SECONDS)
        # Polls of the last group are left out, which saves time and can only delay a verdict.
        polled = rollout.polled_devices if len(updated) <= world.size / 5 + 1 else ()
        for name, device in list(updated.items()):
            asked = name in polled and now - device.reported >= max(_POLL_SECONDS, world.period)
            if asked or device.has_news(min(now, DAY)):
                show(device.report(facts[name], min(now, DAY), compare))
    return Outcome(rollout.status(()), ever, len(updated), done_at, was_held)
