"""An image says what its first output means."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np
import pytest

from tests.support.devices import images
from tests.support.devices.bench import SIGNER
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import Quantization, TensorSpec
from tinymlaas.module import image, image_meaning
from tinymlaas.module.golden_vectors import Vectors
from tinymlaas.module.image import Image

INPUTS = np.random.default_rng(0).normal(size=(20, 6)).astype("float32")
LOGITS = INPUTS[:, :4] * 3
SOFTMAX = np.exp(LOGITS) / np.exp(LOGITS).sum(1, keepdims=True)


@pytest.mark.parametrize(
    ("outputs", "scale", "meaning"),
    [
        (SOFTMAX, 0, "probabilities"),
        (np.minimum(np.rint(SOFTMAX * 256) - 128, 127).astype("int8"), 1 / 256, "probabilities"),
        (LOGITS - 8, 0, "logits"),
        (SOFTMAX[:, :1], 0, "score"),
        (LOGITS.argmax(1)[:, None], 0, "class"),
        (INPUTS * np.float32(0.9), 0, "reconstruction"),
        (LOGITS + np.float32([50, 0, 0, 0]), 0, None),  # logits or values
    ],
)
def test_output_meaning_is_inferred_from_golden_samples(
    outputs: np.ndarray, scale: float, meaning: str | None
) -> None:
    def tensors(values: np.ndarray, **more: object) -> list[SimpleNamespace]:
        spec = TensorSpec(name="t", shape=values.shape[1:], dtype=values.dtype.name, **more)
        return [SimpleNamespace(spec=spec)]

    quantization = Quantization(scale=scale, zero_point=-128) if scale else None
    manifest = SimpleNamespace(
        inputs=tensors(INPUTS), outputs=tensors(outputs, quantization=quantization)
    )
    number = image_meaning.infer_meaning_code(manifest, Vectors((INPUTS,), (outputs,)))
    assert image.MEANINGS.get(number) == meaning


def test_stated_output_meaning_is_in_the_signed_header(net: Image) -> None:
    stated = image_meaning.parse_meaning(" Values")
    data = images.signed(image_meaning.with_meaning(net, *stated), SIGNER)
    assert (data[139], image.encode(image.decode(data))) == (5, data)
    with pytest.raises(UsageError, match="takes one of probabilities, logits"):
        image_meaning.parse_meaning("scores")


def test_output_meaning_codes_are_stable() -> None:
    names = "probabilities logits class score values boxes reconstruction"
    assert " ".join(image.MEANINGS[number] for number in range(1, 8)) == names
