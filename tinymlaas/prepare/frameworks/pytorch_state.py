"""Finds what a PyTorch module keeps between calls, and turns that into inputs and outputs.

torch's ONNX exporter treats a buffer as a constant, even if `forward` writes it.
"""

from __future__ import annotations

import contextlib
import copy
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.state_pairs import STARTED
from tinymlaas.prepare.frameworks.pytorch_calls import Arguments, list_tensors, replace_tensors

_CONTAINERS = (list, dict, deque, np.ndarray)
_AS_BUFFER = "make it a tensor of a fixed shape, and declare that with register_buffer"


@contextlib.contextmanager
def preserve_state(module: Any) -> Iterator[None]:
    """Restore a PyTorch module's tensors and attributes on leaving the context."""
    import torch

    # Save which object each attribute and buffer refers to, and then the tensors' contents.
    tables = [
        table
        for layer in module.modules()
        if not isinstance(layer, torch.jit.ScriptModule)
        for table in (vars(layer), layer._buffers)
    ]
    before = [dict(table) for table in tables]
    tensors = [
        (leaf, leaf.detach().clone())
        for value in (*_tensors_by_name(module).values(), *_attributes(module).values())
        for leaf in _leaves(value)
        if isinstance(leaf, torch.Tensor) and not torch.nn.parameter.is_lazy(leaf)
    ]
    for _, layer, key in _find_attributes(module):
        # The module works on a copy of each container, so that the original stays as it is.
        if isinstance(vars(layer)[key], _CONTAINERS):
            vars(layer)[key] = copy.copy(vars(layer)[key])
    try:
        yield
    finally:
        for table, entries in zip(tables, before, strict=True):
            table.clear()
            table.update(entries)
        for tensor, saved in tensors:
            if tensor.shape != saved.shape:
                tensor.data = saved
            elif not _is_equal(tensor, saved):
                tensor.data.copy_(saved)


def observe_written_buffers(module: Any, calls: Sequence[Callable[[], object]]) -> list[str]:
    """Return the names of the buffers that change during `calls` of a PyTorch module.

    The module is left as it was.

    Raises:
        UnsupportedModel: it keeps state in anything but a buffer of a fixed shape.
    """
    first, *later = calls
    with preserve_state(module):
        buffers = dict(module.named_buffers())
        layouts = {name: (buffer.shape, buffer.dtype) for name, buffer in buffers.items()}
        at_start = _record(buffers)
        first()
        # What only the first call sets is a cache. If not, the comparison with the export shows it.
        tensors = _record(_tensors_by_name(module))
        attributes = _record(_attributes(module))
        for call in later:
            call()
        current = _tensors_by_name(module)
        for name in _changed_names(tensors, current):
            if name in dict(module.named_parameters()):
                raise _misplaced_state_error(name, "is a parameter")
            if name not in layouts:
                raise _misplaced_state_error(name, "is None before the first call")
            if layouts[name] != (current[name].shape, current[name].dtype):
                raise _misplaced_state_error(name, "changes its shape or type")
        for name in _changed_names(attributes, _attributes(module)):
            if _is_read_before_written(module, name, first):
                raise _misplaced_state_error(name, "is no buffer")
        written = _changed_names(at_start, current)
        return [
            name for name in written if layouts[name] == (current[name].shape, current[name].dtype)
        ]


def expose_state(
    module: Any, buffers: Sequence[str], example: Arguments
) -> tuple[Any, dict[str, Any]]:
    """Return a PyTorch module whose last inputs and outputs are `buffers`, and their zeros by name.

    Its other inputs and outputs are the tensors of `module`, in a flat list. A compiled module's
    state begins as zeros, so a buffer with other content is given that in the first call.
    """
    import torch

    state = {name: torch.zeros_like(module.get_buffer(name)) for name in buffers}
    initial = {name: module.get_buffer(name).clone() for name in buffers}
    initial = {name: values for name, values in initial.items() if values.any()}
    if initial:
        # An extra state, which is 0 in the first call and 1 afterwards.
        state[STARTED] = torch.zeros(1)

    finite = {name for name, x in initial.items() if x.is_floating_point() and x.isfinite().all()}

    def begin(name: str, previous_state: Any, started: Any) -> Any:
        """Return `previous_state`, or the initial content of the buffer unless `started` is 1."""
        first = initial[name]
        started = started.reshape([1] * previous_state.dim())
        if name in finite:
            # The state is zero in the first call, so this sum is exact. It can also be quantised.
            return previous_state + first * (1 - started).to(first.dtype)
        return torch.where(started > 0, previous_state, first)

    def forward(self: Any, *tensors: Any) -> tuple[Any, ...]:
        args, kwargs = replace_tensors(example, tensors[: -len(state)])
        current = {name: x.clone() for name, x in zip(state, tensors[-len(state) :], strict=True)}
        started = current.pop(STARTED, None)
        current |= {name: begin(name, current[name], started) for name in initial}
        # This also puts into `current` what the module assigns to its buffers.
        result = torch.func.functional_call(self.inner, current, args, kwargs)
        flag = [] if started is None else [(started + 1).clamp(max=1)]
        return (*list_tensors(result), *current.values(), *flag)

    stateless = type("Stateless", (torch.nn.Module,), {"forward": forward})()
    stateless.inner = module
    stateless.training = False
    return stateless, state


def _misplaced_state_error(name: str, problem: str) -> UnsupportedModel:
    return UnsupportedModel(
        f"the model keeps state between calls in self.{name}, which {problem}: {_AS_BUFFER}"
    )


def _is_read_before_written(module: Any, name: str, call: Callable[[], object]) -> bool:
    """Return whether a `call` needs the attribute `name`; one that it only sets is no state."""
    path, _, key = name.rpartition(".")
    with preserve_state(module):
        del vars(module.get_submodule(path))[key]
        try:
            call()
        except AttributeError:
            return True
    return False


def _tensors_by_name(module: Any) -> dict[str, Any]:
    return dict(module.named_parameters()) | dict(module.named_buffers())


def _attributes(module: Any) -> dict[str, Any]:
    return {name: vars(layer)[key] for name, layer, key in _find_attributes(module)}


def _find_attributes(module: Any) -> list[tuple[str, Any, str]]:
    """Return the full name, layer and key of each plain attribute that is not torch's own."""
    import torch

    torch_keys = {*vars(torch.nn.Module()), "_flat_weights", "_flat_weight_refs"}  # those of an RNN
    return [
        (f"{path}.{key}".lstrip("."), layer, key)
        for path, layer in module.named_modules()
        if not isinstance(layer, torch.jit.ScriptModule)
        for key in vars(layer)
        if key not in torch_keys
    ]


def _leaves(value: object) -> list[Any]:
    """Return the tensors, arrays and numbers in a value and its lists and dictionaries."""
    import torch
    from torch.utils._pytree import tree_leaves

    kinds = (torch.Tensor, np.ndarray, np.generic, int, float)
    return [leaf for leaf in tree_leaves(value) if isinstance(leaf, kinds)]


def _record(values: dict[str, Any]) -> dict[str, list[tuple[Any, object, Any]]]:
    """Return for each leaf of `values` the object, how often it was written, and its content."""
    import torch

    def describe(leaf: Any) -> tuple[Any, object, Any]:
        if not isinstance(leaf, torch.Tensor):
            return None, None, np.array(leaf)
        return leaf, None if leaf.is_inference() else leaf._version, leaf.detach().clone()

    return {name: [*map(describe, _leaves(value))] for name, value in values.items()}


def _changed_names(before: dict[str, list[Any]], values: dict[str, Any]) -> list[str]:
    """Return the names of the `values` that were written since `_record` returned `before`.

    A write counts even if it changed nothing, as for a counter of events that did not occur.
    """
    now = _record({name: values[name] for name in before if name in values})
    return [
        name
        for name, leaves in now.items()
        if len(leaves) != len(before[name])
        or any(
            # Each record is the tensor object, its count of writes, and its content.
            old[0] is not new[0] or old[1] != new[1] or not _is_equal(old[2], new[2])
            for old, new in zip(before[name], leaves, strict=True)
        )
    ]


def _is_equal(array: Any, other: Any) -> bool:
    """Return whether two tensors or arrays have the same content; NaN equals NaN."""
    import torch

    if isinstance(array, np.ndarray):
        return bool(array.tobytes() == other.tobytes())
    if type(array) not in (torch.Tensor, torch.nn.Parameter) or array.layout is not torch.strided:
        return True  # such as torchao's weights, which have no comparison
    if array.shape != other.shape or array.dtype != other.dtype:
        return False
    return bool(
        array.equal(other) or ((array == other) | (array != array) & (other != other)).all()  # noqa: PLR0124
    )
