"""Finds a static shape for each input of a model: microcontrollers allocate nothing at run time.

A dimension is *open* if the model's file gives it no fixed size.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from typing import NamedTuple

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.quoting import format_message

Shapes = Mapping[str, tuple[int, ...]]
"""The shapes of ``--shape name=1,49,10,1``, by input name."""

UNNAMED = "?"
"""An open dimension without a name; no two of these are the same."""
# The number of inputs that a note lists.
_LISTED = 4


class ShapesInOrder(dict[str, tuple[int, ...]]):
    """The shapes of all inputs of another model: they apply in their order, and not by name."""


def match_shapes(shapes: Shapes, names: Sequence[str]) -> Shapes:
    """Return `shapes` by the `names` of a model's inputs."""
    in_order = isinstance(shapes, ShapesInOrder)
    return dict(zip(names, shapes.values(), strict=False)) if in_order else shapes


@dataclass(frozen=True)
class DeclaredInput:
    """An input as the model declares it.

    `dims` are ints if fixed, otherwise the dimension's name ("N", "?"); None if even the rank is
    unknown.
    """

    name: str
    dims: tuple[int | str, ...] | None

    @property
    def is_static(self) -> bool:
        """Whether the model input has a fully static shape."""
        return self.dims is not None and all(isinstance(dim, int) for dim in self.dims)


class StaticModel(NamedTuple):
    """A model after a normalising step, such as fixing its shapes, with notes for the user.

    If operators were replaced, `reference` is the former model, whose outputs this one must match.
    """

    model: bytes
    notes: tuple[str, ...] = ()
    reference: bytes | None = None


class ResolvedShapes(NamedTuple):
    """The static shape of every input by name, and notes for the user."""

    shapes: dict[str, tuple[int, ...]]
    notes: tuple[str, ...] = ()


def resolve(inputs: Sequence[DeclaredInput], shapes: Shapes) -> ResolvedShapes:
    """Return the static shape of every input.

    A size in `shapes` applies to all dimensions of the same name. An open batch without a size is
    1, as devices compute one sample at a time.

    Raises:
        UsageError: with a reason for every mistake.
    """
    names = [model_input.name for model_input in inputs]
    shapes = match_shapes(shapes, names)
    reasons = _unknown_input_errors(names, shapes)
    # Learn the size of each named dimension from the shapes that the user gave.
    sizes: dict[int | str, int] = {}
    for declared in inputs:
        if declared.name in shapes:
            reasons += _shape_conflict_errors(declared, shapes[declared.name])
            sizes |= zip(declared.dims or (), shapes[declared.name], strict=False)
    sizes.pop(UNNAMED, None)
    # The batch dimensions that are still without a size get 1.
    without_shape = [model_input for model_input in inputs if model_input.name not in shapes]
    batches = {
        model_input.dims[0]
        for model_input in without_shape
        if model_input.dims and _is_batch(model_input.dims)
    } - sizes.keys()
    sizes |= dict.fromkeys(batches - {UNNAMED}, 1)
    # Fill these sizes into the inputs for which the user gave no shape.
    resolved = dict(shapes)
    with_default_batch = list[str]()
    for declared in without_shape:
        if declared.dims is None:
            reasons.append(_dynamic_shape_message(declared, ()))
            continue
        dims = [dim if isinstance(dim, int) else sizes.get(dim, dim) for dim in declared.dims]
        if dims[:1] == [UNNAMED] and _is_batch(declared.dims):
            dims[0] = 1
        if any(isinstance(dim, str) for dim in dims):
            reasons.append(_dynamic_shape_message(declared, dims))
        elif declared.dims and declared.dims[0] in batches:
            with_default_batch.append(f"{declared.name!r} ({_format_dims(declared.dims)})")
        resolved[declared.name] = tuple(dim for dim in dims if isinstance(dim, int))
    if reasons:
        raise UsageError(*reasons)
    return ResolvedShapes(resolved, _batch_note(with_default_batch))


_LENGTHS = re.compile(r"seq|len|time|frame|step|height|width|token|word", re.IGNORECASE)
_BATCH = re.compile(r"n|b|bs|.*batch.*", re.IGNORECASE)


def _is_batch(dims: Sequence[int | str]) -> bool:
    """Return whether the first of `dims` is open and counts samples. Its name must not mean a
    length; if it is the only dimension, its name must mean a batch.
    """
    first = dims[0]
    if isinstance(first, int):
        return False
    if _BATCH.fullmatch(first):
        return True
    return len(dims) > 1 and not _LENGTHS.search(first)


def _batch_note(input_labels: list[str]) -> tuple[str, ...]:
    if not input_labels:
        return ()
    inputs = f"{'inputs' if len(input_labels) > 1 else 'input'} {', '.join(input_labels[:_LISTED])}"
    ellipsis = ", …" if len(input_labels) > _LISTED else ""
    return (f"the batch size of {inputs}{ellipsis} is dynamic: using 1; --shape sets another",)


def format_shape_option(name: str, dims: Sequence[int | str]) -> str:
    """Return the option that gives the input `name` these `dims`, for a message."""
    return format_message("--shape {name}={dims}", name=name, dims=_format_dims(dims, ","))


def _format_dims(dims: Sequence[int | str], separator: str = ", ") -> str:
    return separator.join(map(str, dims))


def _unknown_input_errors(names: list[str], shapes: Shapes) -> list[str]:
    reasons = []
    for name in shapes:
        if name not in names:
            near = get_close_matches(name, names, n=1, cutoff=0.5)
            hint = f"did you mean {near[0]!r}?" if near else f"inputs are {', '.join(names)}"
            reasons.append(f"--shape {name}: the model has no such input; {hint}")
    return reasons


def _dynamic_shape_message(declared: DeclaredInput, dims: Sequence[int | str]) -> str:
    """Return the error message for a model input whose shape is still dynamic."""
    if declared.dims is None:
        option = format_shape_option(declared.name, ["…"])
        return f"input {declared.name!r} has unknown rank: fix it with {option}"
    suggested_dims = [dim if isinstance(dim, int) else _dim_placeholder(dim) for dim in dims]
    placeholders = " and ".join(
        dict.fromkeys(suggestion for suggestion in suggested_dims if isinstance(suggestion, str))
    )
    option = format_shape_option(declared.name, suggested_dims)
    return (
        f"input {declared.name!r} has dynamic shape ({_format_dims(declared.dims)}): "
        f"fix it with {option}, a number of your choice for {placeholders}"
    )


def _dim_placeholder(dim: str) -> str:
    """Return the placeholder for a dynamic dimension in a suggested ``--shape`` option."""
    return dim.upper() if re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]*", dim) else "D"


def _shape_conflict_errors(declared: DeclaredInput, user_shape: tuple[int, ...]) -> list[str]:
    """Return why `user_shape` cannot be the shape of the `declared` input; empty if it can."""
    option = format_shape_option(declared.name, user_shape)
    if any(dim <= 0 for dim in user_shape):
        return [f"{option}: every dimension must be at least 1"]
    if declared.dims is None:
        return []
    shape = _format_dims(declared.dims)
    if len(user_shape) != len(declared.dims):
        return [f"{option}: the input has {len(declared.dims)} dimensions ({shape})"]
    if any(
        isinstance(dim, int) and dim != user_dim
        for dim, user_dim in zip(declared.dims, user_shape, strict=True)
    ):
        return [f"{option}: the model fixes this input to ({shape})"]
    return []
