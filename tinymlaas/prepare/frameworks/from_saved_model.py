"""Reads TensorFlow's SavedModels, packed into a ZIP file."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.user_files.zip_files import BadZip, ZipLimits, open_zip
from tinymlaas.models.arrays import Array
from tinymlaas.models.library_output import first_line
from tinymlaas.models.static_shapes import Shapes, match_shapes
from tinymlaas.prepare.frameworks import libraries
from tinymlaas.prepare.frameworks.fixed_inputs import check_input_names, input_spec
from tinymlaas.prepare.frameworks.network_samples import Calls
from tinymlaas.prepare.frameworks.tensorflow_converter import convert
from tinymlaas.prepare.quantise.source_model import NEAR, ModelInterface

GRAPH = "saved_model.pb"
_MEMBER = re.compile(r"saved_model\.pb|variables/variables\.(index|data-\d{5}-of-\d{5})")
_SERVING = "serving_default"
# A graph is a program that may read and write files, use the network and call Python ("Using
# TensorFlow Securely", SECURITY.md). The sandbox contains it, but models that try are refused
# before.
_EXTERNAL_ACCESS_OPERATORS = re.compile(
    "File|Reader|PyFunc|Print|Dataset|Iterator|Summary|Debug|Remote|Collective|RecordInput"
    "|LoadAndRemap|DistributedSave|^(Save|Restore|Send|Recv|MergeV2Checkpoints)"
)
# Every SavedModel restores its variables with these; signatures that compute do not need them.
_CHECKPOINT_OPERATORS = frozenset(("SaveV2", "RestoreV2", "MergeV2Checkpoints", "ShardedFilename"))


def is_saved_model(data: bytes) -> bool:
    """Return whether `data` begins like a ZIP file of a SavedModel."""
    # The name of a ZIP file's first member follows a header of 30 bytes.
    return data.startswith(b"PK\x03\x04") and data[30 : 30 + len(GRAPH)] == GRAPH.encode()


class SavedModel:
    """A signature of a SavedModel, run by TensorFlow."""

    # By how much of an output's range the conversion may differ from TensorFlow.
    tolerance = NEAR

    def __init__(self, data: bytes, name: str, shapes: Shapes, scratch: Path) -> None:
        """Unpack the zipped SavedModel into the folder `scratch`, check it, and load it.

        Raises:
            InvalidModel: it is damaged.
            UnsupportedModel: its graph uses files, the network or code, or it has no signature to
                run.
            UsageError: `shapes` names an unknown input, or leaves a dimension open.
        """
        folder = scratch / "saved_model"
        _unpack(data, name, folder)
        self._tf = libraries.import_tensorflow()
        self.reference = f"TensorFlow {libraries.version('tensorflow')}"
        _reject_external_access(
            _read_operator_types(folder / GRAPH, name), name, allowed_kinds=_CHECKPOINT_OPERATORS
        )
        try:
            self._loaded = self._tf.saved_model.load(str(folder))  # keeps its variables alive
        except Exception as error:  # a forged graph or checkpoint may raise anything
            raise UnsupportedModel(
                f"{name}: TensorFlow cannot load it: {first_line(error)[:300].rstrip('.')}. "
                "Save it again, or give it as .tflite"
            ) from error
        self._signature = _choose_signature(self._loaded.signatures, name)
        _reject_external_access(_iter_node_types(self._signature.graph.as_graph_def()), name)
        # This is (positional, keyword) arguments, and a signature has only the latter.
        input_specs = self._signature.structured_input_signature[1]
        shapes = match_shapes(shapes, list(input_specs))
        check_input_names(shapes, list(input_specs))
        inputs = tuple(
            input_spec(key, list(spec.shape), spec.dtype.name, name, shapes.get(key))
            for key, spec in input_specs.items()
        )
        self._input_names = [spec.name for spec in inputs]
        self._output_names = list(self._signature.structured_outputs)
        answers = self._call_signature(*[np.zeros(spec.shape, spec.dtype.value) for spec in inputs])
        outputs = tuple(
            TensorSpec(name=key, shape=tuple(answer.shape), dtype=DType(answer.dtype.name))
            for key, answer in zip(self._output_names, answers, strict=True)
        )
        self.boundary = ModelInterface(inputs, outputs)

    def _call_signature(self, *inputs: Any) -> list[Any]:
        values = map(self._tf.convert_to_tensor, inputs)
        answers = self._signature(**dict(zip(self._input_names, values, strict=True)))
        return [answers[name] for name in self._output_names]

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run the SavedModel's signature on one sample, and return its float outputs."""
        return [np.asarray(output) for output in self._call_signature(*inputs)]

    def predict(self, calls: Calls) -> list[list[Array]]:
        """Return the outputs of the SavedModel's signature for `calls` in a row."""
        return [self.run(inputs) for inputs in calls]

    def to_tflite(self, *, unrolled: bool) -> tuple[bytes, Any]:
        """Convert the SavedModel as `convert` does. Its loops stay, whatever `unrolled` says."""
        return convert(self._tf, self._call_signature, self.boundary)


def _unpack(data: bytes, name: str, folder: Path) -> None:
    """Write graph and variables to `folder`, under the names that TensorFlow expects."""
    try:
        archive = open_zip(data, ZipLimits(unpacked_bytes=len(data)))
        for member in archive.namelist():
            if not _MEMBER.fullmatch(member):
                raise BadZip("it holds files that are not part of a SavedModel")
            (folder / member).parent.mkdir(parents=True, exist_ok=True)
            (folder / member).write_bytes(archive.read(member))
    except Exception as error:  # all errors of zlib and zipfile come from the file
        raise InvalidModel(
            f"{name}: damaged SavedModel: {first_line(error).rstrip('.')}. Export the model again"
        ) from None


def _read_operator_types(path: Path, name: str) -> set[str]:
    """Return the types of all operators in a SavedModel, including its functions."""
    from google.protobuf.message import DecodeError  # type: ignore[import-untyped]
    from tensorflow.core.protobuf.saved_model_pb2 import SavedModel as Message

    message = Message()
    try:
        message.ParseFromString(path.read_bytes())
    except DecodeError as error:
        raise InvalidModel(
            f"{name}: damaged SavedModel: {first_line(error).rstrip('.')}. Export the model again"
        ) from None
    return {kind for graph in message.meta_graphs for kind in _iter_node_types(graph.graph_def)}


def _iter_node_types(graph: Any) -> Iterator[str]:
    yield from (node.op for node in graph.node)
    for function in graph.library.function:
        yield from (node.op for node in function.node_def)


def _reject_external_access(
    kinds: Any, name: str, allowed_kinds: frozenset[str] = frozenset()
) -> None:
    forbidden_kinds = sorted(
        {kind for kind in kinds if _EXTERNAL_ACCESS_OPERATORS.search(kind)} - allowed_kinds
    )
    if forbidden_kinds:
        raise UnsupportedModel(
            f"{name}: its graph accesses files, data sets, Python or other machines "
            f"({', '.join(forbidden_kinds[:5])}): save one that only computes"
        )


def _choose_signature(signatures: Any, name: str) -> Any:
    """Return the signature to run: the one for serving, or the only one."""
    names = sorted(signatures)
    if _SERVING in names:
        return signatures[_SERVING]
    if len(names) == 1:
        return signatures[names[0]]
    finding = f"has {', '.join(names)}" if names else "has no signature"
    raise UnsupportedModel(
        f"{name}: {finding}, but none named {_SERVING}: save it with model.export(), or with "
        f"tf.saved_model.save(…, signatures={{'{_SERVING}': function}})"
    )
