"""A cache that the module keeps lies in RAM once, in whichever way the model updates it."""

from __future__ import annotations

from collections.abc import Callable
from math import prod
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.stream.running import Module
from tinymlaas.models.onnx.ort import ort

HEADS, ROWS, SIZE = 2, 40, 6
CACHE = (HEADS, ROWS, SIZE)
# Takes the cache and a new row. Returns what attention reads, and the next cache.
Update = Callable[[Net, str, str], tuple[str, str]]


def rows(n: Net, x: str, start: int, end: int = 1000, axis: int = 1) -> str:
    return n("Slice", x, [start], [end], [axis])


def slice_then_append(n: Net, cache: str, row: str) -> tuple[str, str]:
    following = n("Concat", rows(n, cache, 1), row, axis=1)
    return following, following


def append_then_slice(n: Net, cache: str, row: str) -> tuple[str, str]:
    whole = n("Concat", cache, row, axis=1)
    return whole, rows(n, whole, 1)


def read_before_the_update(n: Net, cache: str, row: str) -> tuple[str, str]:
    return cache, n("Concat", rows(n, cache, 1), row, axis=1)


def between_reshapes(n: Net, cache: str, row: str) -> tuple[str, str]:
    flat = rows(n, n("Reshape", cache, [HEADS, -1]), SIZE)
    following = n("Concat", flat, n("Reshape", row, [HEADS, -1]), axis=1)
    return (n("Reshape", following, CACHE),) * 2


def assign_a_row(n: Net, cache: str, row: str) -> tuple[str, str]:
    following = n("ScatterND", cache, [[[head, 3]] for head in range(HEADS)], row)
    return following, following


def assign_at_a_position(n: Net, cache: str, row: str) -> tuple[str, str]:
    """The position comes from the input, and may count from the end."""
    real = n("Mul", n("Tanh", n("Slice", "x", [0], [1], [1])), ROWS - 1.0)
    position = n("Mul", n("Cast", real, to=7), [[[0, 1]]])
    indices = n("Add", position, [[[head, 0]] for head in range(HEADS)])
    following = n("ScatterND", cache, indices, row)
    return following, following


def add_to_every_row(n: Net, cache: str, row: str) -> tuple[str, str]:
    following = n("Add", cache, n("Mul", row, 0.01))
    return following, following


def drop_the_newest(n: Net, cache: str, row: str) -> tuple[str, str]:
    """This looks like a shift, but only replaces the last row."""
    following = n("Concat", rows(n, cache, 0, ROWS - 1), row, axis=1)
    return following, following


def read_both(n: Net, cache: str, row: str) -> tuple[str, str]:
    following = n("Concat", rows(n, cache, 1), row, axis=1)
    return n("Sub", following, cache), following


def reverse(n: Net, cache: str, row: str) -> tuple[str, str]:
    following = n("Slice", n("Concat", cache, row, axis=1), [ROWS], [0], [1], [-1])
    return following, following


def append_more_than_is_kept(n: Net, cache: str, row: str) -> tuple[str, str]:
    """Attention sees two new rows, but only the first of them goes into the cache."""
    flat, entry = n("Reshape", cache, [1, -1]), n("Reshape", row, [1, -1])
    whole = n("Concat", flat, n("Concat", entry, n("Neg", entry), axis=1), axis=1)
    following = rows(n, whole, HEADS * SIZE, prod(CACHE) + HEADS * SIZE)
    return n("Reshape", whole, [HEADS, -1, SIZE]), n("Reshape", following, CACHE)


def attention(update: Update) -> tuple[bytes, dict[str, str]]:
    n = Net(1, 5)
    n.inputs |= {"k": CACHE, "v": CACHE}
    q, k, v = (n("Reshape", n.dense("x", HEADS * SIZE, 5), [HEADS, 1, SIZE]) for _ in range(3))
    (keys, k_next), (values, v_next) = update(n, "k", k), update(n, "v", v)
    scores = n("Softmax", n("MatMul", q, n("Transpose", keys, perm=[0, 2, 1])), axis=-1)
    return n.model(n("MatMul", scores, values), k_next, v_next), {"k": k_next, "v": v_next}


def checked(update: Update, folder: Path) -> Module:
    """Return the module, after comparing it with onnxruntime before and after a reset."""
    file, state = attention(update)
    module, session = Module(file, folder, state=state), ort.InferenceSession(file)
    for steps in np.random.default_rng(0).normal(size=(2, 3 * ROWS, 1, 5)).astype("f4"):
        k = v = np.zeros(CACHE, "f4")
        for x in steps:
            wanted, k, v = session.run(None, {"x": x, "k": k, "v": v})
            np.testing.assert_allclose(module.run([x])[0], wanted, 0, 1e-5)
        module.reset()
    return module


@pytest.mark.parametrize(
    "update",
    [
        slice_then_append,
        append_then_slice,
        read_before_the_update,
        between_reshapes,
        assign_a_row,
        assign_at_a_position,
        add_to_every_row,
    ],
)
def test_a_cache_is_updated_in_place(update: Update, tmp_path: Path) -> None:
    caches = 2 * 4 * prod(CACHE)
    assert checked(update, tmp_path).compiled.arena.size < 1.3 * caches


@pytest.mark.parametrize("update", [drop_the_newest, read_both, reverse, append_more_than_is_kept])
def test_other_cache_updates_give_unchanged_results(update: Update, tmp_path: Path) -> None:
    checked(update, tmp_path)
