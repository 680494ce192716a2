"""Descriptions of features for audio and for cameras."""

from __future__ import annotations

from tinymlaas import read_features
from tinymlaas.contract.front_ends.features import front_end
from tinymlaas.contract.tensors import TensorSpec

FORMATS = ("rgb565-le", "rgb565-be", "rgb888", "bgr888", "yuyv", "uyvy", "grey")


MEL = {"kind": "log-mel", "like": "librosa", "sample_rate": 16000, "fft": 400, "hop": 160}
MEL |= {"bands": 40}


def fitted(keys: dict, *shape: int, continuous: bool = False, **feeds):
    spec = TensorSpec(name="x", shape=shape, **{"dtype": "float32"} | feeds)
    return front_end(read_features(keys), spec, continuous=continuous, fpu=True)
