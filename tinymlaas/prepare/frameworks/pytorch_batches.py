"""Finds out whether a PyTorch model's answer for one row of a batch depends on the other rows."""

from __future__ import annotations

from typing import Any

from tinymlaas.contract.codes import Code
from tinymlaas.prepare.frameworks.pytorch_calls import (
    Arguments,
    call_module,
    list_tensors,
    replace_tensors,
    vary_example,
)
from tinymlaas.prepare.frameworks.pytorch_state import preserve_state

_TOLERANCE = 1e-4  # of an output's largest value


def warn_of_mixed_rows(module: Any, example: Arguments) -> tuple[str, ...]:
    """Return a warning if `module`'s output for one sample depends on the others in its batch.

    The example is run twice as the second half of a batch, behind different rows.
    """
    import torch

    example_tensors = list_tensors(example)
    if not example_tensors or not all(_begins_with_batch(x.shape) for x in example_tensors):
        return ()
    results = []
    for other in vary_example(example, 2):
        batch = map(torch.cat, zip(list_tensors(other), example_tensors, strict=True))
        try:
            with preserve_state(module):
                results.append(list_tensors(call_module(module, replace_tensors(example, batch))))
        except Exception:  # the user's code takes only the example's shape
            return ()
    rows = len(example_tensors[0])
    for output, other in zip(*results, strict=False):
        is_batch = output.is_floating_point() and output.numel() and output.shape[:1] == (2 * rows,)
        if is_batch and output.shape == other.shape:
            difference = (output - other)[rows:].abs().max()
            if difference > _TOLERANCE * output.abs().max():
                return (Code.MIXES_ROWS(),)
    return ()


def _begins_with_batch(shape: tuple[int, ...]) -> bool:
    """Guess whether the first axis of `shape` is the batch.

    The answer is False for (steps, 1, features) and (steps, features), which may begin with time.
    """
    if len(shape) == 3:
        return shape[1] > 1
    return len(shape) > 1 and shape[0] == 1
