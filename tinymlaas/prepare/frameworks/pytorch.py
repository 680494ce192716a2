"""Converts PyTorch models with torch's own ONNX exporter, and compares the result with them.

torch is imported only on use. Loading a ``.pt2`` file can run code from it, so
`convert_file_to_onnx` is called only in the sandbox or in the user's own process.
"""

from __future__ import annotations

import contextlib
import importlib.util
import io
import logging
import sys
import warnings
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from tinymlaas.contract.errors import InvalidModel, UnsupportedModel, UsageError
from tinymlaas.models import user_names
from tinymlaas.models.export_mark import add_mark
from tinymlaas.models.library_output import first_line
from tinymlaas.models.state_pairs import declare_state
from tinymlaas.prepare.frameworks import pytorch_names, pytorch_state
from tinymlaas.prepare.frameworks.conversion import NO_SAMPLES, Conversion, UserSamples
from tinymlaas.prepare.frameworks.pytorch_batches import warn_of_mixed_rows
from tinymlaas.prepare.frameworks.pytorch_calls import (
    Arguments,
    call_module,
    clone_tensors,
    list_tensors,
    vary_example,
)
from tinymlaas.prepare.frameworks.pytorch_comparison import compare_with_pytorch
from tinymlaas.prepare.frameworks.pytorch_examples import make_arguments
from tinymlaas.prepare.frameworks.pytorch_state import preserve_state
from tinymlaas.system import extras

EXTRA = "torch"
_LIBRARIES = ("torch", "onnxscript", "onnx", "onnxruntime")


def require_libraries() -> None:
    """Check that the libraries that convert PyTorch models to ONNX are installed.

    Raises:
        UsageError: one is missing; the message says how to install it.
    """
    if missing := [name for name in _LIBRARIES if importlib.util.find_spec(name) is None]:
        raise UsageError(
            f"reading a PyTorch model needs {', '.join(missing)}: {extras.install_command(EXTRA)}; "
            "or export the model to ONNX"
        )


def is_model(candidate: object) -> bool:
    """Return whether `candidate` is an `nn.Module` or an exported program; imports no torch."""
    torch = sys.modules.get("torch")
    return torch is not None and isinstance(
        candidate, torch.nn.Module | torch.export.ExportedProgram
    )


def is_state_dict(candidate: object) -> bool:
    """Return whether `candidate` is a state dict, or a checkpoint that holds one."""
    torch = sys.modules.get("torch")
    if torch is None or not isinstance(candidate, Mapping):
        return False
    return any(
        isinstance(member, torch.Tensor) or is_state_dict(member) for member in candidate.values()
    )


def convert_file_to_onnx(data: bytes, name: str, samples: UserSamples = NO_SAMPLES) -> Conversion:
    """Return the ONNX model of a file that `torch.export.save` wrote. This may run code from it.

    Raises:
        Rejection: the file is damaged, or see `convert_to_onnx`.
    """
    import torch

    torch.set_num_threads(1)
    try:
        with _suppress_warnings():
            program = torch.export.load(io.BytesIO(data))
    except Exception as error:
        raise InvalidModel(
            f"{name}: torch {torch.__version__} cannot load this exported program, which may be "
            f"damaged or from another version: {_cause(error).rstrip('.')}. "
            "Export it again, with that version or to ONNX"
        ) from None
    try:
        return convert_to_onnx(program, None, samples)
    except (UsageError, UnsupportedModel) as error:
        raise type(error)(*(f"{name}: {reason}" for reason in error.reasons)) from None


def convert_to_onnx(
    model: Any, example: object = None, samples: UserSamples = NO_SAMPLES
) -> Conversion:
    """Return the ONNX model of an `nn.Module` or an exported program.

    `example` is one input: a tensor or NumPy array, a tuple of them, or a dictionary. An exported
    program brings its own, and else the first of the `samples` serves. A module is converted in
    evaluation mode, and is left as it was. The buffers that it writes become declared state. The
    result is compared with PyTorch on generated inputs, and on the user's `samples`.

    Raises:
        UsageError: a library or the example is missing, or the model does not accept the example.
        UnsupportedModel: torch cannot export it, or the exported model computes something else.
    """
    require_libraries()
    import torch

    with _suppress_warnings(), _unchecked_distributions(), torch.no_grad():
        if isinstance(model, torch.nn.Module):
            _reject_fused_observers(model)
            with _evaluation_mode(model):
                return _convert(model, model, make_arguments(model, example, samples), samples)
        _reject_training_mode(model)
        module = model.module()
        if example is None and model.example_inputs is not None:
            return _convert(model, module, model.example_inputs, samples)
        return _convert(model, module, make_arguments(module, example, samples), samples)


def _convert(model: Any, module: Any, example: Arguments, samples: UserSamples) -> Conversion:
    """Export a PyTorch `model` to ONNX, and check the result against the runnable `module`."""
    import torch

    # The exporter takes a tensor that is passed twice, such as an LSTM's two states, for one input.
    # So each is copied. Then the module is run, to find its outputs' names and its state.
    example = clone_tensors(example)
    try:
        with preserve_state(module):
            output_names = pytorch_names.name_outputs(call_module(module, example))
        calls = [partial(call_module, module, arguments) for arguments in vary_example(example)]
        written = pytorch_state.observe_written_buffers(module, calls)
    except UnsupportedModel:
        raise
    except Exception as error:
        raise UsageError(
            f"the PyTorch model does not accept the example: {_cause(error).rstrip('.')}. "
            "Give an example of the shape and type that it takes"
        ) from None
    try:
        proto, state_count = _export_with_state(model, module, example, written)
    except UnsupportedModel:
        raise
    except Exception as error:
        raise UnsupportedModel(
            f"torch cannot export the model to ONNX: {_cause(error)}; torch.onnx.export shows more"
        ) from error
    # Record the user's names for the inputs, outputs and layers.
    name_pairs = [
        *zip(proto.graph.input, pytorch_names.name_inputs(module, example[0]), strict=False),
        *zip(proto.graph.output, output_names, strict=False),
    ]
    if names := user_names.pair_names((value.name, name) for value, name in name_pairs):
        proto.metadata_props.add(key=user_names.METADATA_KEY, value=user_names.encode_names(names))
    layers = pytorch_names.name_layers(proto.graph)
    _remove_source_references(proto)
    data = bytes(proto.SerializeToString(deterministic=True))
    generated_count, compared_samples, notes = compare_with_pytorch(
        data, module, example, state_count, samples
    )
    notes += () if state_count else warn_of_mixed_rows(module, example)
    marked = add_mark(data, f"PyTorch {torch.__version__}", generated_count)
    return Conversion(marked, compared_samples, layer_names=layers, notes=notes)


def _export_with_state(
    model: Any, module: Any, example: Arguments, written: Sequence[str]
) -> tuple[Any, int]:
    """Return the ONNX model, and how many of its last inputs and outputs are state.

    That is the buffers which the exported program writes, and those that were seen to be `written`.
    """
    import torch

    if written and any(isinstance(layer, torch.jit.ScriptModule) for layer in module.modules()):
        raise UnsupportedModel(
            f"the model keeps state between calls in its buffer {written[0]}, which TorchScript "
            "cannot export: pass the nn.Module that it was made of"
        )
    with preserve_state(module):
        proto, mutated = _export_onnx(model, *example)
    buffers = [name for name, _ in module.named_buffers() if name in {*written, *mutated}]
    if not buffers:
        return proto, 0
    # Export again with the state as extra inputs and outputs, and keep the first export's names.
    stateless, state = pytorch_state.expose_state(module, buffers, example)
    with preserve_state(module):
        exposed, _ = _export_onnx(stateless, (*list_tensors(example), *state.values()), {})
    inputs, outputs = zip(*map(declare_state, state), strict=True)
    names = [graph_input.name for graph_input in proto.graph.input] + [*inputs]
    names += [output.name for output in proto.graph.output] + [*outputs]
    values = [io_value.name for io_value in (*exposed.graph.input, *exposed.graph.output)]
    pytorch_names.give_names(exposed.graph, dict(zip(values, names, strict=True)))
    return exposed, len(state)


def _export_onnx(model: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, set[str]]:
    """Return the ONNX model that torch makes, and the buffers that its exported program writes.

    torch.export takes neither TorchScript nor the layers of eager-mode quantisation, so these go to
    torch's older exporter. Other models do not: it would silently record one side of a branch.
    """
    import onnx
    import torch
    from torch.ao.nn.quantized import Quantize
    from torch.ao.quantization import FakeQuantizeBase

    if args and isinstance(args[-1], dict) and not kwargs:
        args = (*args, {})  # both exporters take a last dictionary for the keyword arguments
    older = (torch.jit.ScriptModule, FakeQuantizeBase, Quantize)
    layers = list(model.modules()) if isinstance(model, torch.nn.Module) else []
    if not any(isinstance(layer, older) for layer in layers):
        onnx_program = torch.onnx.export(model, args, kwargs=kwargs, dynamo=True, verbose=False)
        signature = onnx_program.exported_program.graph_signature
        return onnx_program.model_proto, set(signature.buffers_to_mutate.values())
    file = io.BytesIO()
    torch.onnx.export(model, args, file, kwargs=kwargs, dynamo=False)
    return onnx.load_from_string(file.getvalue()), set()


def _reject_fused_observers(module: Any) -> None:
    """Refuse a module with the fused observers of training, which no exporter takes."""
    from torch.ao.quantization import FusedMovingAvgObsFakeQuantize

    if any(isinstance(layer, FusedMovingAvgObsFakeQuantize) for layer in module.modules()):
        raise UnsupportedModel(
            "the model is still prepared for quantisation-aware training: pass what "
            "torch.ao.quantization.convert(model.eval()) returns"
        )


def _reject_training_mode(program: Any) -> None:
    """Refuse a program with dropout or batch statistics: it cannot be switched to evaluation."""
    for node in program.graph.nodes:
        schema = getattr(node.target, "_schema", None)
        if schema is None:
            continue
        arguments = dict(
            zip((parameter.name for parameter in schema.arguments), node.args, strict=False)
        )
        arguments |= node.kwargs
        drops = arguments.get("train") and (arguments.get("p") or arguments.get("dropout"))
        if drops or (arguments.get("training") and arguments.get("running_mean") is not None):
            raise UnsupportedModel(
                f"the program was exported in training mode ({schema.name}): call model.eval() "
                "before torch.export.export"
            )


def _remove_source_references(proto: Any) -> None:
    """Remove the exporter's notes: they hold paths and lines of the user's source code.

    The model goes to a farm and into the module's archive, and its digest must not depend on where
    it was exported.
    """
    graphs = [proto.graph]
    while graphs:
        graph = graphs.pop()
        values = (*graph.input, *graph.output, *graph.value_info, *graph.initializer)
        for message in (graph, *graph.node, *values):
            message.ClearField("metadata_props")
            message.ClearField("doc_string")
        graphs += [
            attribute.g
            for node in graph.node
            for attribute in node.attribute
            if attribute.HasField("g")
        ]


@contextlib.contextmanager
def _evaluation_mode(module: Any) -> Iterator[None]:
    """Temporarily put a PyTorch module in evaluation mode, with its observers disabled."""
    from torch.ao.quantization import disable_observer

    if not hasattr(module, "training"):  # frozen TorchScript, which is in evaluation mode for good
        yield
        return
    modes = [(child, child.training) for child in module.modules()]
    try:
        module.eval()
    except NotImplementedError:  # a module made of an exported program keeps the mode that it had
        _reject_training_mode(module)
        yield
        return
    try:
        with preserve_state(module):  # whether a quantiser observes is a buffer too
            module.apply(disable_observer)
            yield
    finally:
        for layer, training in modes:  # parents come first, so each child has the last word
            layer.train(training)


@contextlib.contextmanager
def _unchecked_distributions() -> Iterator[None]:
    """Keep a policy's distributions from checking their arguments, which cannot be exported."""
    from torch.distributions import Distribution

    before = Distribution._validate_args
    Distribution.set_default_validate_args(False)
    try:
        yield
    finally:
        Distribution.set_default_validate_args(before)


@contextlib.contextmanager
def _suppress_warnings() -> Iterator[None]:
    """Hide the exporter's warnings, which are about its own internals; errors are raised."""
    before = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        with warnings.catch_warnings(), contextlib.redirect_stderr(io.StringIO()):
            warnings.simplefilter("ignore")
            yield
    finally:
        logging.disable(before)


def _cause(error: BaseException) -> str:
    """Return the first line of the innermost error; the outer ones only say which step failed."""
    while error.__cause__ is not None:
        error = error.__cause__
    return first_line(error)
