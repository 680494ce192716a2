"""A labelled task for a compression, and the accuracy of its result."""

import numpy as np

from tests.support.compression.networks import by_litert, npz, wave_classifier, waves
from tinymlaas.contract.module.compression import Goal
from tinymlaas.models.onnx.ort import ort
from tinymlaas.prepare.compression.request import CompressionRequest
from tinymlaas.targets import catalog

TARGET = catalog.get("nucleo-l4r5zi").capability_class()
X, LABELS = waves(300, 2)


def request(model=None, **goal):
    files = model or wave_classifier(), "waves.onnx", npz(x=waves(300, 1)[0]), "fit.npz"
    data = npz(x=X, labels=LABELS)
    return CompressionRequest(
        *files, TARGET, Goal(**goal), data, "check.npz", effort=0.02, judge=True
    )


def accuracy(model):
    return np.mean(by_litert(model, X).argmax(axis=1) == LABELS)


def by_onnxruntime(model):
    session = ort.InferenceSession(model)
    return np.concatenate([session.run(None, {"x": x[None]})[0] for x in X])
