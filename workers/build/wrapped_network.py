"""Adds feature extraction, streaming and state around a compiler's plain neural network."""

from __future__ import annotations

from tinymlaas import sandbox
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.job_files import Files
from tinymlaas.workers.compilers.interface import Output


def network_only_task(task: CompileTask) -> CompileTask:
    """Return a compile task for just the network, without feature extraction or streaming."""
    return task.model_copy(update={"summary": task.summary.unstreamed()})


def add_features_and_streaming(network: Output, task: CompileTask) -> Output:
    """Add the feature extraction and streaming of `task` around a compiled plain `network`.

    Raises:
        UnsupportedModel: see `compiler.wrapper.wrap_compiled_network`.
    """
    what = "adding features, stream and state"
    made = sandbox.call(
        wrap_in_sandbox, network.compiled, network.files, task, step=WorkKind.COMPILE, what=what
    )
    return Output(*made)


def wrap_in_sandbox(network: Compiled, files: Files, task: CompileTask) -> tuple[Compiled, Files]:
    """Add features and streaming to a network; imports our compiler only inside the sandbox."""
    from tinymlaas.compiler import wrapper

    return wrapper.wrap_compiled_network(network, files, task)
