"""Times an inference on a board with this machine's clock, so that the board needs no timer."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

from tinymlaas.verify.board.protocol import Board

_LONG_ENOUGH = 0.1  # seconds, of which a USB adapter's delay of a millisecond is 1%
_REPEATS = (1, 8, 64, 512, 4096, 32768)
_TRIES = 3  # the shortest counts: this machine can only add delays


def time_inference(
    board: Board,
    inputs: Sequence[bytes],
    *,
    repeatable: bool,
    clock: Callable[[], float] = time.perf_counter,
) -> float | None:
    """Return the seconds of an inference; None if it is too short, or the harness too old.

    An inference may overwrite its inputs. If it is `repeatable` on what is left of them, a short
    one is run many times in a row.
    """

    def shortest(times: int) -> float | None:
        spans = []
        for _ in range(_TRIES):
            if times:
                board.write(inputs)
            begun = clock()
            if not board.repeat(times):
                return None
            spans.append(clock() - begun)
        return min(spans)

    link = shortest(0)
    for times in _REPEATS if repeatable else _REPEATS[:1]:
        if link is None or (took := shortest(times)) is None:
            break
        if took - link >= _LONG_ENOUGH:
            return (took - link) / times
    return None
