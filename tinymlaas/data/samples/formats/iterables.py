"""Collects the samples of a training framework's data loader or generator into arrays.

That is TFLite's ``representative_dataset`` function, a generator, ``tf.data``, Keras's
``PyDataset``, and PyTorch's ``Dataset`` and ``DataLoader``. None of the libraries is imported.

The *truth* of a sample is its label, or another expected answer. The arrays are named as in a file
of samples: "x" (`naming.ANONYMOUS`) feeds a model's only input, "y" or "labels" holds the truth,
and "labels:NAME" (`naming.OF_OUTPUT`) holds that of the output NAME.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from os import PathLike
from typing import Any

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import InputShapes, name_by_position
from tinymlaas.data.samples import naming
from tinymlaas.data.samples.formats.python_objects import to_array
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.arrays import Array

MAX_SAMPLES = 10_000
MAX_BYTES = 256 << 20
_NOT_ITERATED = (str, bytes, bytearray, memoryview, PathLike, UserFile, Mapping, tuple, type)


@dataclass(frozen=True)
class _Item:
    """One item of an iterable, as `arrays` named as in a samples file. The first is an input.

    `is_batch` is a hint: the item was a list of inputs only, as TFLite's generators yield batches.
    """

    arrays: dict[str, Array]
    is_batch: bool


def is_iterable_source(source: Any) -> bool:
    """Return whether `source` yields its samples, and is no array, table or file."""
    if isinstance(source, list):  # as list(loader) gives, unlike rows of numbers
        return bool(source) and _holds_arrays(source[0])
    if isinstance(source, _NOT_ITERATED) or hasattr(source, "shape"):
        return False
    if hasattr(source, "__array__") or isinstance(source, Sequence):
        return False
    return callable(source) or isinstance(source, Iterable) or _is_indexed(source)


def _holds_arrays(item: object) -> bool:
    """Return whether a list's `item` looks like a loader's: a dictionary, or (sample, label)."""
    if isinstance(item, tuple | list) and len(item) == 2:
        # A sample has more axes than its label.
        shapes = [getattr(part, "shape", ()) for part in item]
        return len(shapes[0]) > len(shapes[1])
    return isinstance(item, Mapping)


def collect_samples(
    source: Any, name: str, inputs: InputShapes = (), *, in_order: bool = False
) -> tuple[Any, tuple[str, ...]]:
    """Return the arrays of an iterable `source` by name, and a note if not all of it was read.

    Its items are samples or batches: an array, a list of the inputs, a dictionary, or a tuple of
    the inputs and their truth. The model's `inputs` decide where an item can be read in two ways.
    With `in_order`, a long data set gives its first samples, and not a random choice.
    An array, a table or a file is returned as it is.

    Raises:
        UsageError: it yields nothing, something else, or samples of several shapes.
    """
    if not is_iterable_source(source):
        return source, ()
    if callable(source) and not isinstance(source, Iterable) and not _is_indexed(source):
        source = _call_for_iterable(source, name)
    # Whether each item is a batch; None until the first item has decided it.
    batched = _yields_batches(source)
    is_loader = batched is not None
    at_random = _is_indexed(source) and not in_order
    parts: dict[str, list[Array]] = {}
    count = byte_count = 0
    is_cut = False
    for raw_item in _iterate_source(source, at_random=at_random):
        if count >= MAX_SAMPLES or byte_count >= MAX_BYTES:
            is_cut = True
            break
        item = _read_item(raw_item, name, len(inputs), from_loader=is_loader)
        if not parts and (batched is None or hasattr(source, "element_spec")):
            # The first item's shape decides. It does for tf.data (`element_spec`) too, where
            # `batch` may have been used to join time steps into one sample, and not into a batch.
            batched = _is_batch(item, inputs[0] if inputs else None, usually=batched)
        if parts and parts.keys() != item.arrays.keys():
            raise UsageError(
                f"{name}: its items differ in their parts, as when only some have a label. Make "
                "every item a sample, or every item a pair (x, y) of the same form"
            )
        for key, array in item.arrays.items():  # a copy, since a generator may refill one buffer
            parts.setdefault(key, []).append(np.array(array if batched else array[None], ndmin=1))
            byte_count += array.nbytes
        # Count the samples that the first input has just gained.
        count += max(len(parts[next(iter(parts))][-1]), 1)
    if not parts:
        raise UsageError(
            f"{name}: yields no samples; a generator can be read only once, so make a new one"
        )
    joined = {key: _join(batches, name) for key, batches in parts.items()}
    count = len(next(iter(joined.values())))
    # Multiplying by a bool gives one note or none.
    notes = (_describe_cut(name, min(count, MAX_SAMPLES), at_random=at_random),) * (
        is_cut or count > MAX_SAMPLES
    )
    return {key: samples[:MAX_SAMPLES] for key, samples in joined.items()}, notes


def _call_for_iterable(function: Any, name: str) -> Any:
    """Call a `function` that needs no arguments, and return the iterable that it gives."""
    needed = [
        parameter
        for parameter in inspect.signature(function).parameters.values()
        if parameter.default is parameter.empty
        and parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    ]
    if needed or not isinstance(iterable := function(), Iterable):
        raise UsageError(f"{name}: a function must take no arguments, and yield the samples")
    return iterable


def _is_indexed(source: object) -> bool:
    """Return whether `source` is a map-style data set; PyTorch's other kind has `__iter__`."""
    has_items = hasattr(source, "__getitem__") and hasattr(source, "__len__")
    return has_items and not isinstance(source, Iterable)


def _iterate_source(source: Any, *, at_random: bool) -> Iterator[Any]:
    """Yield the items of `source`. `at_random` samples a long data set, which may be sorted."""
    if hasattr(source, "on_epoch_end") and hasattr(source, "__getitem__") and _has_length(source):
        return (source[index] for index in range(len(source)))  # iterating Keras's may never end
    if not _is_indexed(source):
        return iter(source)
    count = len(source)
    indices: Iterable[int] = range(count)
    if at_random and count and (count > MAX_SAMPLES or count * _count_bytes(source[0]) > MAX_BYTES):
        # One sample beyond the limit lets the caller see that the data set was cut.
        indices = (
            np.random.default_rng(0).choice(count, min(count, MAX_SAMPLES + 1), False).tolist()
        )
    return (source[index] for index in indices)


def _has_length(source: Any) -> bool:
    try:
        return len(source) >= 0
    except (TypeError, NotImplementedError):
        return False


def _count_bytes(item: object) -> int:
    if isinstance(item, Mapping):
        item = list(item.values())
    if isinstance(item, tuple | list):
        return sum(map(_count_bytes, item))
    return int(getattr(item, "nbytes", 0))


def _describe_cut(name: str, count: int, *, at_random: bool) -> str:
    which = "a random choice of" if at_random else "the first"
    return Code.SAMPLES_CUT(source=name, which=which, samples=count)


def _yields_batches(source: Any) -> bool | None:
    """Return whether the items of `source` are batches; None if its kind does not tell."""
    if hasattr(source, "on_epoch_end"):  # Keras
        return True
    if hasattr(source, "batch_sampler"):  # a DataLoader
        return True if source.batch_sampler is not None else None
    if _is_indexed(source):
        return False
    while hasattr(source, "element_spec"):  # tf.data, whose last step of batching decides
        kind = type(source).__name__
        if "batch" in kind.lower():
            return "Unbatch" not in kind
        source = getattr(source, "_input_dataset", None)
    return None


def _read_item(contents: Any, name: str, count: int, *, from_loader: bool) -> _Item:
    """Convert one item of a data loader or generator to named arrays of inputs and labels.

    `count` is the number of the model's inputs, or 0 if unknown. An empty item raises UsageError.
    `from_loader` says that the source is a framework's loader or data set, and no plain generator.

    `contents` is narrowed in three steps: from the whole item to its inputs, to a dictionary of
    them, and then to a dictionary that has the truth too.
    """
    if isinstance(contents, tuple | list | Mapping) and not contents:
        raise UsageError(f"{name}: yields an empty item: give samples, or pairs (x, y)")
    is_batch = False
    truth = None
    # Step 1: move the truth to `truth`, so that `contents` is a list or dictionary of inputs.
    if isinstance(contents, tuple) and len(contents) == 2 and isinstance(contents[0], str):
        contents = contents[1]  # TFLite's (signature, inputs)
    if isinstance(contents, tuple | list) and not all(map(np.isscalar, contents)):
        # The item is (inputs, truth) with nested inputs, or a flat list of inputs and then truth.
        if isinstance(contents[0], tuple | list | Mapping) and _has_arrays(contents[0]):
            contents, truth = contents[0], (contents[1] if len(contents) > 1 else None)
        else:
            # TFLite's list has only inputs, but a DataLoader turns a tuple into a list too.
            has_label = len(contents) > 1 and len(getattr(contents[-1], "shape", ())) < 2
            only_inputs = isinstance(contents, list) and not from_loader and not has_label
            # If the number of inputs is unknown, guess it: all the parts, or else only the first.
            count = count or (len(contents) if only_inputs else 1)
            is_batch = only_inputs
            contents, truth = contents[:count], (contents[count] if len(contents) > count else None)
    elif not isinstance(contents, Mapping):
        contents = [contents]  # a bare array or a row of numbers is one input
    # Step 2: name the inputs of a list. Several are named by position, and a single one is "x".
    if not isinstance(contents, Mapping):
        names = map(name_by_position, range(len(contents)))
        contents = (
            dict(zip(names, contents, strict=True))
            if contents[1:]
            else {naming.ANONYMOUS: contents[0]}
        )
    # Step 3: add the truth. Labels go last, so that the first array is an input.
    named_parts = dict(sorted(contents.items(), key=lambda pair: naming.is_label(str(pair[0]))))
    if isinstance(truth, Mapping) and len(truth) > 1:
        named_parts |= {
            f"{naming.OF_OUTPUT}{key}": output_truth for key, output_truth in truth.items()
        }
    elif truth is not None:
        # The truth is called "y", unless the item already has a part of that name.
        label = naming.LABELS if "y" in named_parts else "y"
        named_parts[label] = next(iter(truth.values())) if isinstance(truth, Mapping) else truth
    return _Item({str(key): _to_array(part, name) for key, part in named_parts.items()}, is_batch)


def _has_arrays(parts: Any) -> bool:
    """Return whether an item's first element is a group of inputs, and not a row of numbers."""
    return isinstance(parts, Mapping) or any(getattr(part, "shape", ()) for part in parts)


def _to_array(tensor: Any, name: str) -> Array:
    if isinstance(tensor, bytes) or getattr(getattr(tensor, "dtype", None), "name", "") == "string":
        return np.char.decode(np.asarray(tensor).astype(bytes))  # as TensorFlow holds text
    return to_array(tensor, name)


def _is_batch(item: _Item, shape: Sequence[int | None] | None, usually: bool | None) -> bool:
    """Return whether an `item` holds a batch; `shape` is that of the model's first input.

    `usually` is the answer to give if the shapes leave it open.
    """
    x, *other_arrays = item.arrays.values()
    if not x.ndim or any(array.shape[:1] != x.shape[:1] for array in other_arrays):
        return False
    if shape is not None and None not in shape[1:]:
        size = math.prod(length or 1 for length in shape[1:])
        if size in (x.size, math.prod(x.shape[1:])):
            return size == math.prod(x.shape[1:])
    elif shape is not None:
        return x.ndim >= len(shape)
    if usually is not None:
        return usually
    # Otherwise guess: a batch has that hint, several arrays of one length, or a length of 1.
    return x.ndim > 1 and bool(item.is_batch or other_arrays or len(x) == 1)


def _join(batches: Sequence[Array], name: str) -> Array:
    """Concatenate `batches`; raise UsageError if their samples differ in shape."""
    shapes = list(dict.fromkeys(batch.shape[1:] for batch in batches))
    if len(shapes) == 1:
        return np.concatenate(batches)
    # Bare batches were taken for samples, until the last one turned out to be shorter.
    if len(shapes) == 2 and shapes[0][1:] == shapes[1][1:] and len(shapes[0]) > 1:
        *full, last = batches
        if last.shape[1] < full[0].shape[1] and all(x.shape == full[0].shape for x in full):
            return np.concatenate([batch[0] for batch in batches])
    raise UsageError(
        f"{name}: yields samples of the shapes {shapes[0]} and {shapes[1]}: a module takes one "
        "shape, so pad or cut them to it"
    )
