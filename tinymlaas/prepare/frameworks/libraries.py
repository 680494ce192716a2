"""Finds and imports the libraries that read and run the models to quantise."""

from __future__ import annotations

import importlib.util
import os
from importlib import metadata
from typing import Any

from tinymlaas import __version__
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.results.quantisation import FloatFormat
from tinymlaas.system import extras

# The pip extra that installs these libraries.
EXTRA = "quantize"
_KERAS_LIBRARIES = ("tensorflow", "keras", "h5py")
# The libraries that run models: the name to import, and the name of the distribution.
_REFERENCES = {
    "onnxruntime": "onnxruntime",
    "ai_edge_litert": "ai-edge-litert",
    "tflite_micro": "tflite-micro",
    "tf_keras": "tf-keras",
}
# Set before the first import of TensorFlow. oneDNN changes the order of sums with the CPU, and a
# GPU would compute other statistics than the next machine.
_ENVIRONMENT = {
    "TF_CPP_MIN_LOG_LEVEL": "3",
    "TF_ENABLE_ONEDNN_OPTS": "0",
    "CUDA_VISIBLE_DEVICES": "-1",
    "TF_USE_LEGACY_KERAS": "0",
    "KERAS_BACKEND": "tensorflow",
}


def require_libraries(source: FloatFormat) -> str:
    """Check that the libraries for quantising a `source` model exist; return names and versions.

    Raises:
        UsageError: a library is not installed; names the extra to install.
    """
    readers = _KERAS_LIBRARIES if source is FloatFormat.KERAS else ()
    if missing := [name for name in readers if importlib.util.find_spec(name) is None]:
        raise UsageError(
            f"reading a model of Keras or TensorFlow needs {', '.join(missing)}: "
            f"{extras.install_command(EXTRA)}; or export the model to ONNX or TFLite"
        )
    # Of the readers, only TensorFlow and Keras are named.
    return ", ".join((f"tinymlaas {__version__}", *(f"{n} {version(n)}" for n in readers[:2])))


def version(distribution: str) -> str:
    """Return the installed version of a Python package; TensorFlow may be tensorflow-cpu."""
    try:
        return metadata.version(distribution)
    except metadata.PackageNotFoundError:
        if distribution != "tensorflow":
            raise
        return metadata.version("tensorflow-cpu")


def runtime_versions() -> str:
    """Return names and versions of the libraries that run float and integer models."""
    distributions = [
        dist for module, dist in _REFERENCES.items() if importlib.util.find_spec(module)
    ]
    return ", ".join(f"{dist} {version(dist)}" for dist in distributions)


def import_tensorflow() -> Any:
    """Import TensorFlow, deterministic and on one thread, and return it.

    Call this once, in a process of its own, before anything else imports TensorFlow.
    """
    os.environ.update(_ENVIRONMENT)
    import tensorflow as tf

    tf.config.threading.set_intra_op_parallelism_threads(1)
    tf.config.threading.set_inter_op_parallelism_threads(1)
    tf.config.experimental.enable_op_determinism()
    return tf
