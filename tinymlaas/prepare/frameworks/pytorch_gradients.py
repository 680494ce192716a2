"""Gives `network_probes` the gradients of a PyTorch module, and of what precedes its layers."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.prepare.frameworks.network_probes import Backward, Differentiable
from tinymlaas.prepare.frameworks.pytorch_calls import (
    Arguments,
    call_module,
    list_tensors,
    replace_tensors,
)
from tinymlaas.prepare.frameworks.pytorch_state import preserve_state

# Matches the names of torch's functions that apply weights.
_WEIGHTED = re.compile("linear|conv|lstm|gru|rnn|matmul|attention")


def differentiate(module: Any, example: Arguments, *, front: bool = False) -> Differentiable:
    """Wrap a PyTorch `module` as a NumPy function that returns outputs and a backward pass.

    Its inputs are like those of `example`.

    With `front`, its outputs are what the layers with weights receive.
    """
    import torch

    def call(inputs: Sequence[Array]) -> tuple[list[Array], Backward]:
        pairs = zip(inputs, list_tensors(example), strict=True)
        tensors = [torch.tensor(x).to(template) for x, template in pairs]
        floats = [tensor.requires_grad_() for tensor in tensors if tensor.is_floating_point()]
        with preserve_state(module), torch.enable_grad():
            _copy_buffers(module)
            run = partial(call_module, module, replace_tensors(example, tensors))
            outputs = _record_layer_inputs(run) if front else list_tensors(run())

        def backward(weights: Sequence[Array]) -> list[Array]:
            with torch.enable_grad():
                products = (
                    torch.tensor(w).to(y) * y for w, y in zip(weights, outputs, strict=True)
                )
                total = torch.stack([product.sum().float() for product in products]).sum()
            slopes = iter(torch.autograd.grad(total, floats, materialize_grads=True))
            return to_arrays([next(slopes) if x.is_floating_point() else 0 * x for x in tensors])

        return to_arrays(outputs), backward

    return call


def _copy_buffers(module: Any) -> None:
    """Replace a PyTorch module's buffers by clones of them.

    A buffer that is written in place would otherwise keep its gradient.
    """
    import torch

    for layer in module.modules():
        if not isinstance(layer, torch.jit.ScriptModule):
            for name, buffer in list(layer.named_buffers(recurse=False)):
                layer._buffers[name] = buffer.clone()


def _record_layer_inputs(run: Callable[[], object]) -> list[Any]:
    """Call `run`, and return the input tensors of the PyTorch layers with weights that it uses.

    Those layers' outputs are detached, so that no gradient passes through them.
    """
    import torch
    from torch.utils._pytree import tree_map_only

    received = {}

    def record(_: object, function: Any, types: object, args: Any = (), kwargs: Any = None) -> Any:
        result = function(*args, **(kwargs or {}))
        if not (_WEIGHTED.search(getattr(function, "__name__", "")) and list_tensors(args[:1])):
            return result
        received[id(args[0])] = args[0]
        return tree_map_only(torch.Tensor, torch.Tensor.detach, result)

    # Within a TorchFunctionMode, every call of a torch function goes through `record`.
    with type("Recorder", (torch.overrides.TorchFunctionMode,), {"__torch_function__": record})():
        run()
    return list_tensors(list(received.values()))


def to_arrays(nested: object) -> list[Array]:
    """Return the PyTorch tensors in `nested` as a flat list of NumPy copies, floats as float32."""
    tensors = (x.float() if x.is_floating_point() else x for x in list_tensors(nested))
    return [np.array(x.detach().cpu().numpy()) for x in tensors]
