"""Conclusions from the memory accesses of a kernel's lines."""

from tinymlaas.workers.compilers.tvm.memory_accesses import (
    BufferElement,
    CLine,
    drop_dead_stores,
    may_share_memory,
)


def line(store=None, loads=(), times=1, target=None):
    written = None if store is None else BufferElement(*store)
    return CLine(
        "…\n",
        target or (written.buffer if written else None),
        written,
        frozenset(BufferElement(*load) for load in loads),
        times,
    )


def test_dead_scratch_writes_are_removed_transitively():
    lines = [
        line(("a", "i"), [("x", "i")]),
        line(("b", "i"), [("a", "i")]),
        line(("y", "i"), [("x", "i")]),
    ]
    assert drop_dead_stores(lines, {"x", "y"}) == lines[2:]


def test_elementwise_read_then_write_may_share_a_buffer():
    assert may_share_memory([line(("y", "i"), [("x", "i"), ("w", "0")], times=8)], "x", "y", 8)


def test_two_loops_that_cover_the_tensor_may_share_a_buffer():
    lines = [line(("y", "i"), [("x", "i")], times=n) for n in (3, 5)]
    assert may_share_memory(lines, "x", "y", 8)


def test_reading_another_element_prevents_buffer_sharing():
    assert not may_share_memory([line(("y", "i"), [("x", "i + 1")], times=8)], "x", "y", 8)


def test_reading_into_scratch_prevents_buffer_sharing():
    lines = [line(("t", "0"), [("x", "i")], 8), line(("y", "i"), [("t", "0")], 8)]
    assert not may_share_memory(lines, "x", "y", 8)


def test_reading_the_result_prevents_buffer_sharing():
    lines = [line(("y", "i"), [], 8), line(("y", "i"), [("y", "i"), ("x", "i")], 8)]
    assert not may_share_memory(lines, "x", "y", 8)


def test_storing_an_element_twice_prevents_buffer_sharing():
    assert not may_share_memory([line(("y", "i / 2"), [("x", "i / 2")], times=16)], "x", "y", 8)


def test_unknown_trip_count_prevents_buffer_sharing():
    assert not may_share_memory([line(("y", "i"), [("x", "i")], times=None)], "x", "y", 8)
