"""Calls PyTorch modules, whose arguments and results are tensors in tuples and dictionaries."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

Arguments = tuple[tuple[Any, ...], dict[str, Any]]
"""The positional and keyword arguments of one call."""


def call_module(module: Any, arguments: Arguments) -> Any:
    """Call a PyTorch module on copies of its inputs, since a layer may modify them in place."""
    args, kwargs = clone_tensors(arguments)
    return module(*args, **kwargs)


def list_tensors(nested: object) -> list[Any]:
    """Return the tensors in tuples and dictionaries, in the exporter's order."""
    import torch
    from torch.utils._pytree import tree_leaves

    return [leaf for leaf in tree_leaves(nested) if isinstance(leaf, torch.Tensor)]


def replace_tensors(example: Arguments, tensors: Iterable[Any]) -> Arguments:
    """Return `example` with other `tensors`, which are in the order of `list_tensors`."""
    import torch
    from torch.utils._pytree import tree_map_only

    left = iter(tensors)
    args, kwargs = tree_map_only(torch.Tensor, lambda _: next(left), example)
    return args, kwargs


def clone_tensors(arguments: Arguments) -> Arguments:
    """Return `arguments` with a copy of each tensor."""
    return replace_tensors(arguments, [tensor.clone() for tensor in list_tensors(arguments)])


def vary_example(example: Arguments, count: int = 4) -> list[Arguments]:
    """Return `count` inputs: the example, and random variations of it."""
    import torch

    generator = torch.Generator().manual_seed(0)

    def vary(x: Any) -> Any:
        """Randomly rescale a tensor, keeping its signs for logarithms and replacing zeros."""
        if not x.is_floating_point():
            return x
        noise = torch.rand(x.shape, generator=generator).to(x)
        return torch.where(x == 0, noise, 2 * noise * x)

    tensors = list_tensors(example)
    return [example, *(replace_tensors(example, map(vary, tensors)) for _ in range(count - 1))]
