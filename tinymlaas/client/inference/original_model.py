"""Runs the model that a module was made from on the module's samples, for `run --original`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from tinymlaas.client.orders.model_files import read_model
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.progress import Silent
from tinymlaas.contract.tensors import TensorSpec, format_shape
from tinymlaas.data.samples import ModelTensors, Samples
from tinymlaas.models.arrays import Array
from tinymlaas.models.model_limits import DEFAULT_LIMITS
from tinymlaas.models.quantising import quantised, real_values
from tinymlaas.module.signing.provenance import ExternalParameters
from tinymlaas.module.source_digest import service_digest
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.module.verify.replay.unrounded import read_unquantised
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.workers.build.inspection.model_inspection import ModelSource, inspect_cached
from tinymlaas.workers.build.verification.reference_outputs import compute_model_outputs


def open_original(
    path: Path, manifest: ModuleManifest, parameters: ExternalParameters
) -> ModelFiles:
    """Inspect the model at `path` in the sandbox, with the features and the stream of a module.

    Raises:
        Rejection: it is no model, or its inputs and outputs are not those of the module.
    """
    data = read_model(path, limit=DEFAULT_LIMITS.file_bytes)
    store = MemoryStore()
    source = ModelSource(sha256(data), path.name, lambda: data)
    inspection = inspect_cached(
        source,
        shapes=parameters.shapes,
        service=service_digest(),
        store=store,
        progress=Silent(),
        signature=parameters.signature,
        stream=parameters.stream,
    )
    summary = inspection.summary
    inputs = [tensor.spec for tensor in manifest.inputs]
    if manifest.front_end is not None:
        # The module takes the raw signal. The model takes the features that are computed from it.
        inputs[0] = manifest.front_end.feeds
    _check_shapes(path.name, "inputs", summary.inputs, inputs)
    _check_shapes(
        path.name, "outputs", summary.outputs, [tensor.spec for tensor in manifest.outputs]
    )
    if manifest.front_end is not None:
        feeds = inspection.first_input
        summary = summary.behind(manifest.front_end.model_copy(update={"feeds": feeds}))
    static = store.get(keys.blob(inspection.static_digest))
    return ModelFiles(summary, static, None if static == data else data, parameters.signature)


def _check_shapes(
    name: str, side: str, original: Sequence[TensorSpec], module: Sequence[TensorSpec]
) -> None:
    """Refuse an original whose `side`, "inputs" or "outputs", has other shapes than the module's.

    Axes of length 1 do not count.
    """

    def lengths(specs: Sequence[TensorSpec]) -> list[list[int]]:
        return [[size for size in spec.shape if size != 1] for spec in specs]

    if lengths(original) != lengths(module):
        original_shapes, module_shapes = (
            ", ".join(format_shape(x.shape) for x in tensors[:8]) for tensors in (original, module)
        )
        raise UsageError(
            f"--original: the {side} of {name} are {original_shapes}, but those of the module are "
            f"{module_shapes}. Give the model that the module was compiled from"
        )


def original_outputs(
    original: ModelFiles,
    tensors: ModelTensors,
    loaded: Samples,
    read: Callable[[ModelTensors], Samples],
    *,
    sequence: bool,
) -> list[Array]:
    """Run the original model on the `loaded` samples; return its outputs as real numbers.

    Each output has one row per sample. The samples were read for the module's tensors `tensors`;
    `read` reads the same file for other tensors.

    Raises:
        Rejection: no reference can run the model on them.
    """
    input_specs = original.summary.inputs
    samples = [
        [
            quantised(x, spec).reshape(spec.shape)
            for x, spec in zip(sample, input_specs, strict=True)
        ]
        for sample in read_unquantised(tensors, loaded.samples, read)
    ]
    outputs = compute_model_outputs(original, samples, sequence=sequence, resets=loaded.starts)
    return list(map(real_values, outputs, original.summary.outputs))
