"""Adds feature extraction, streaming and state around a compiler's plain neural network."""

from __future__ import annotations

from tinymlaas import sandbox
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.contract.tensors import DType
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.job_files import Files
from tinymlaas.workers.compilers.interface import CompilerOutput


def network_only_task(task: CompileTask) -> CompileTask:
    """Return a compile task for just the network, without feature extraction or streaming."""
    return task.model_copy(update={"summary": task.summary.unstreamed()})


def decline_lost_state(summary: ModelSummary) -> None:
    """Check that a module needs no state of an integer LSTM, which TFLM's kernel for Arm forgets.

    Where a stream's windows overlap, the wrapper resets that state before each inference anyway.
    The compiler cannot tell, since it is given only the network.

    Raises:
        UnsupportedModel: it needs that state.
    """
    if summary.stream is not None and summary.stream.overlaps:
        return
    types = {use.dtype for use in summary.operators if use.name == "UNIDIRECTIONAL_SEQUENCE_LSTM"}
    if types & {DType.INT8, DType.INT16}:
        raise UnsupportedModel(
            "with Arm's kernels, TFLM forgets an LSTM's state between inferences; "
            "use --compiler native or tflm/reference"
        )


def add_features_and_streaming(network: CompilerOutput, task: CompileTask) -> CompilerOutput:
    """Add the feature extraction and streaming of `task` around a compiled plain `network`.

    Raises:
        UnsupportedModel: see `compiler.wrapper.wrap_compiled_network`.
    """
    activity = "adding features, stream and state"
    wrapped_parts = sandbox.call(
        wrap_in_sandbox, network.compiled, network.files, task, step=WorkKind.COMPILE, what=activity
    )
    return CompilerOutput(*wrapped_parts)


def wrap_in_sandbox(network: Compiled, files: Files, task: CompileTask) -> tuple[Compiled, Files]:
    """Add features and streaming to a network; imports our compiler only inside the sandbox."""
    from tinymlaas.compiler import wrapper

    return wrapper.wrap_compiled_network(network, files, task)
