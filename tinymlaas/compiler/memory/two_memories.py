"""Plans a small fast RAM beside the arena, and gives it the busiest tensors.

A buffer's traffic is the bytes that layers read from it and write to it. Behind a cache, that is
about what slow memory has to deliver. Inputs, outputs and state stay in the arena: firmware finds
them there, and a DMA controller often cannot reach the fast RAM.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.memory.arena import Buffers, Layout, collect_buffers
from tinymlaas.compiler.memory.planner import Buffer, plan
from tinymlaas.compiler.switches import Switches

_ALIGNMENT = 16


def plan_arena_and_fast_ram(
    program: Program,
    codes: Sequence[KernelCode],
    switches: Switches,
    single: Layout,
    max_arena_bytes: int,
) -> Layout:
    """Divide the tensors between the fast RAM and the arena, to minimise accesses to the arena.

    Layers that work in place join their tensors into one buffer, which may be too large for the
    fast RAM, or hold the input. So unless RAM is limited, two more layouts are tried, in which a
    result gets its own buffer if it fits the fast RAM, or half of it. These are taken only if their
    arena is no larger than `single`, the layout for one memory.

    If the arena would exceed `max_arena_bytes`, the fast RAM takes the largest buffers instead.
    """
    room = switches.fast_ram
    best, least_traffic = _split_layout(collect_buffers(program, codes, switches), codes, room)
    if best.arena_bytes > max_arena_bytes:
        needed = collect_buffers(program, codes, switches)
        by_size = _split_layout(needed, codes, room, by_size=True)
        best, least_traffic = min(
            (best, least_traffic), by_size, key=lambda split: split[0].arena_bytes
        )
    if switches.least_ram or switches.ram is not None:
        return best
    for max_result_bytes in (room // 2, room):
        separate_codes = [
            replace(code, in_place=False)
            if program.values[step.outputs[0]].nbytes <= max_result_bytes
            else code
            for step, code in zip(program.steps, codes, strict=True)
        ]
        layout, traffic = _split_layout(
            collect_buffers(program, separate_codes, switches), codes, room
        )
        if traffic < least_traffic and layout.arena_bytes <= min(single.size, max_arena_bytes):
            best = layout
            least_traffic = traffic
    return best


def _split_layout(
    needed: Buffers, codes: Sequence[KernelCode], room: int, *, by_size: bool = False
) -> tuple[Layout, int]:
    """Return a layout with at most `room` bytes of fast RAM, and the traffic of its arena.

    The fast RAM takes the busiest buffers first, or with `by_size` the largest.
    """
    program = needed.program
    buffers = needed.buffers
    traffic = _traffic_per_buffer(needed, codes)
    # `needed.values[n]` is (buffer index, offset) of tensor n. These buffers stay in the arena.
    pinned = {
        needed.values[n][0] for n in (*program.inputs, *program.outputs) if n in needed.values
    }
    candidates = [
        n for n, buffer in enumerate(buffers) if n not in pinned and 0 < buffer.size <= room
    ]
    # Two greedy orders: by traffic for each byte and step that a buffer occupies, and by traffic.
    orders: tuple[Callable[[int], float], ...] = (
        lambda n: -traffic[n] / (buffers[n].size * (buffers[n].last - buffers[n].first + 1)),
        lambda n: -traffic[n],
    )
    if by_size:
        orders = (lambda n: -buffers[n].size,)
    fast = max(
        (_fill_fast_ram(buffers, sorted(candidates, key=order), room) for order in orders),
        key=lambda offsets: sum(traffic[n] for n in offsets),
    )
    slow = [n for n in range(len(buffers)) if n not in fast]
    planned = plan([buffers[n] for n in slow])
    offsets = dict(zip(slow, planned.offsets, strict=True))
    layout = _merge(needed, offsets, planned.size, fast)
    return layout, sum(traffic[n] for n in slow)


def _traffic_per_buffer(needed: Buffers, codes: Sequence[KernelCode]) -> Counter[int]:
    """Return the bytes that are read and written in each buffer during an inference."""
    program = needed.program
    traffic = Counter[int]()
    for index, step in enumerate(program.steps):
        if index in needed.elided:
            continue
        used = [n for n in (*step.inputs, *step.outputs) if n in needed.values]
        for number in used:
            traffic[needed.values[number][0]] += program.values[number].nbytes
        if index in needed.scratch:  # a kernel passes its tensors through it, piece by piece
            passing = sum(program.values[number].nbytes for number in used)
            traffic[needed.scratch[index]] = 2 * max(codes[index].scratch_bytes, passing)
    return traffic


def _fill_fast_ram(buffers: Sequence[Buffer], order: Sequence[int], room: int) -> dict[int, int]:
    """Choose buffers for the fast RAM greedily in `order`; return their offsets by index.

    A buffer is taken if the bytes in use stay within `room` at every step of its lifetime.
    """
    in_use = np.zeros(max((buffers[n].last for n in order), default=0) + 1, np.int64)
    fast_buffers = []
    for number in order:
        buffer = buffers[number]
        parts = buffer.parts or ((buffer.size, buffer.first, buffer.last),)
        if all(in_use[first : last + 1].max() + size <= room for size, first, last in parts):
            fast_buffers.append(number)
            for size, first, last in parts:
                in_use[first : last + 1] += size
    # Gaps may push a few buffers beyond the end. Those stay in the arena.
    offsets = zip(fast_buffers, plan([buffers[n] for n in fast_buffers]).offsets, strict=True)
    return {n: offset for n, offset in offsets if offset + buffers[n].size <= room}


def _merge(needed: Buffers, slow: Mapping[int, int], size: int, fast: Mapping[int, int]) -> Layout:
    """Return one layout in which the offsets of the fast RAM follow those of the arena.

    `slow` and `fast` map buffer indices to offsets in each memory. The slow ones take `size` bytes.
    """
    arena_bytes = needed.arena_bytes(size)
    start = round_up(arena_bytes, _ALIGNMENT)
    offsets = {**slow, **{n: start + offset for n, offset in fast.items()}}
    layout = needed.to_layout([offsets[n] for n in range(len(offsets))], size)
    if not fast:
        return layout
    end = max(offsets[n] + needed.buffers[n].size for n in fast)
    return replace(layout, size=end, fast=range(start, end), slow_bytes=arena_bytes)
