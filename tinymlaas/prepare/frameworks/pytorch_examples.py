"""Makes the arguments with which a PyTorch module is traced, of an example or of a sample."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import name_by_position
from tinymlaas.models.arrays import Array
from tinymlaas.models.library_output import first_line
from tinymlaas.prepare.frameworks.conversion import UserSamples
from tinymlaas.prepare.frameworks.network_samples import find_first_sample
from tinymlaas.prepare.frameworks.pytorch_calls import Arguments, call_module
from tinymlaas.prepare.frameworks.pytorch_state import preserve_state

_GIVE_EXAMPLE = "tinymlaas.compile(model, board, example=torch.randn(1, 1, 28, 28))"


def list_input_shapes(model: Any, example: object) -> list[tuple[int, ...] | None]:
    """Return the shape of each input of a PyTorch `model`, from `example` or the model's own.

    Without any example, the list has a None for each required argument of ``forward``.
    """
    from torch.utils._pytree import tree_leaves

    if example is None:
        example = getattr(model, "example_inputs", None)  # of an exported program
    if example is not None:
        return [tuple(leaf.shape) for leaf in tree_leaves(example) if hasattr(leaf, "shape")]
    return [None] * sum(
        parameter.default is parameter.empty for parameter in _list_forward_arguments(model)
    )


def make_arguments(module: Any, example: object, samples: UserSamples) -> Arguments:
    """Return the positional and keyword tensors with which to trace a PyTorch `module`.

    They come from `example`. Without one, the first of the `samples` is tried in several layouts
    and types, until the module accepts it.

    Raises:
        UsageError: there is neither, or the module does not accept the sample.
    """
    if example is not None:
        return _to_arguments(module, example)
    if not (first := find_first_sample(samples)):
        raise UsageError(
            "a PyTorch model needs one input to be traced with: give samples as arrays or a "
            f"DataLoader, or an example as in {_GIVE_EXAMPLE}"
        )
    errors = []
    for guess in _guess_examples(first):
        try:
            arguments = _to_arguments(module, guess)
            with preserve_state(module):
                call_module(module, arguments)
        except Exception as error:  # the user's code may raise anything
            errors.append(error)
        else:
            return arguments
    shapes = ", ".join(str(array.shape) for array in first.values())
    raise UsageError(
        f"the PyTorch model does not accept the first sample, of the shape {shapes} "
        f"({first_line(errors[0])[:200]}): give an example, as in {_GIVE_EXAMPLE}"
    )


def _guess_examples(first: Mapping[str, Array]) -> Iterator[object]:
    """Yield the shapes and types in which a PyTorch module might accept the sample `first`."""
    if len(first) > 1:
        by_position = name_by_position(0) in first
        yield tuple(first.values()) if by_position else dict(first)
        return
    ((name, x),) = first.items()
    # A sample that is not float is tried as it is, and then as float32.
    for sample in (x, x.astype(np.float32))[: 1 if x.dtype.kind == "f" else 2]:
        yield sample
        yield {name: sample}
        yield sample[:, None]  # one channel
        if sample.ndim > 2:
            # From channels last to PyTorch's channels first.
            yield np.moveaxis(sample, -1, 1)


def _to_arguments(module: Any, example: object) -> Arguments:
    """Convert `example` to the arguments of a call, on the device of the module's weights."""
    import torch
    from torch.utils._pytree import tree_map_only

    weights = next(
        (parameter for parameter in module.parameters() if parameter.is_floating_point()), None
    )

    def tensor(array: Array) -> Any:
        # NumPy computes in float64 by default, and torch refuses to mix that with float32.
        float_type = torch.float32 if weights is None else weights.dtype
        dtype = float_type if array.dtype.kind == "f" else None
        return torch.tensor(array.copy(), dtype=dtype)

    tensors = tree_map_only(np.ndarray, tensor, example)
    if weights is not None:
        tensors = tree_map_only(torch.Tensor, lambda leaf: leaf.to(weights.device), tensors)
    if not isinstance(tensors, Mapping):
        return (tuple(tensors) if isinstance(tensors, tuple | list) else (tensors,)), {}
    needed = [
        parameter.name
        for parameter in _list_forward_arguments(module)
        if parameter.default is parameter.empty
    ]
    if len(needed) == 1 and needed[0] not in tensors:  # as in forward(self, batch)
        return (dict(tensors),), {}
    return (), _order_keywords(module, tensors)


def _list_forward_arguments(module: Any) -> list[inspect.Parameter]:
    """Return the parameters of `forward` that can be given by position; none for TorchScript."""
    with suppress(AttributeError, TypeError, ValueError):
        parameters = inspect.signature(module.forward).parameters.values()
        return [
            parameter
            for parameter in parameters
            if parameter.kind <= parameter.POSITIONAL_OR_KEYWORD
        ]
    return []


def _order_keywords(module: Any, keywords: Mapping[str, Any]) -> dict[str, Any]:
    """Return keyword arguments in the order that the exporter gives the inputs of `module`.

    That is the signature's for TorchScript, and the caller's for other modules.
    """
    schema = getattr(getattr(module, "forward", None), "schema", None)
    names = [argument.name for argument in schema.arguments] if schema else []
    return {name: keywords[name] for name in names if name in keywords} | dict(keywords)
