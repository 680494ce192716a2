"""What is fuzzed: who reads the bytes, from which seeds, changed how, and what must hold."""

from __future__ import annotations

import functools
import io
import json
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np
import soundfile

from tests.fuzz import archives_, json_, protobuf_, seeds_, tflite_
from tests.fuzz.bytes_ import BYTES, Mutation
from tests.support.module import modules
from tests.support.samples.loading import load_samples
from tinymlaas.contract import wire
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.envelope import Event
from tinymlaas.contract.job import client_messages, pool_messages, queue_messages
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.data.samples import check_file
from tinymlaas.data.samples.formats.sound import read_sound
from tinymlaas.models.model_limits import DEFAULT_LIMITS
from tinymlaas.models.summary import InspectedModel
from tinymlaas.module import archive, archive_changes
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.signing.provenance import PAYLOAD_TYPE
from tinymlaas.module.signing.verify import trusted_key, verify_module
from tinymlaas.sandbox import decoder, encoder, error_transfer
from tinymlaas.system.sandbox_choice import use_sandbox


@dataclass(frozen=True)
class Target:
    """One reader of bytes from outside. `check` returns if they are taken and raises one of our
    errors if not; anything else it raises has been found. Without a `check` a heavy parser reads
    them, in a child (`boxed`).
    """

    name: str
    share: int  # of a hundred cases
    seeds: tuple[bytes, ...]
    mutations: tuple[Mutation, ...]
    check: Callable[[bytes], None] | None = None
    typed: tuple[type[Exception], ...] = ()  # errors of ours besides TinymlaasError


def _onnx(data: bytes) -> None:
    """What the walk lets pass, protobuf must read in the same way."""
    from tinymlaas.models.onnx import graph as onnx_graph
    from tinymlaas.models.onnx.operator_sets import check_domains
    from tinymlaas.models.onnx.wire import check_onnx_wire

    walked = check_onnx_wire(data, DEFAULT_LIMITS)
    model = onnx_graph.parse_onnx(data)
    built = Counter(message.DESCRIPTOR.name for message in onnx_graph.iter_messages(model))
    assert built == walked.messages, f"walked {walked.messages}, protobuf built {built}"
    for message in onnx_graph.iter_messages(model):
        assert message.DESCRIPTOR.name != "TensorProto" or not message.external_data
    check_domains(model, DEFAULT_LIMITS)


def _tflite(data: bytes) -> None:
    """What is verified, all of our own code may read."""
    from tinymlaas.models.file_check import check_format
    from tinymlaas.models.summary import summarise

    summarise(data, check_format(data, "mutant.tflite"))


_FLOAT = TensorSpec(name="image", shape=(1, 2, 4), dtype=DType.FLOAT32)
_INT8 = _FLOAT.model_copy(
    update={"dtype": DType.INT8, "quantization": Quantization(scale=0.5, zero_point=3)}
)


def _samples(data: bytes, name: str = "s.csv") -> None:
    loaded = load_samples(data, name, [_FLOAT], 100)
    for sample in loaded.samples:
        assert sample[0].shape == _FLOAT.shape
        assert np.isfinite(sample[0]).all()
    load_samples(data, name, [_INT8], 100)
    check_file(data, name)


def _sounds() -> tuple[bytes, ...]:
    # Ogg is left out: its checksums reject most changes, and each file has a random serial number.
    codecs = (
        "WAV PCM_16",
        "WAVEX PCM_24",
        "RF64 PCM_U8",
        "WAV ULAW",
        "WAV MS_ADPCM",
        "FLAC PCM_16",
    )
    sounds = []
    for container, codec in map(str.split, codecs):
        file = io.BytesIO()
        soundfile.write(file, np.sin(np.arange(120)).reshape(-1, 2), 8000, codec, format=container)
        sounds.append(file.getvalue())
    return tuple(sounds)


def _sound(data: bytes) -> None:
    with use_sandbox(False):
        samples = read_sound(io.BytesIO(data), len(data), "s.wav").read_resampled(16000, 1000)
    assert len(samples)
    assert np.isfinite(samples).all()


def _npz(data: bytes) -> None:
    _samples(data, "s.npz")
    check_file(data, "s.npz", need_labels=True)


_KINDS: dict[str, type[Event]] = {
    kind.TYPE: kind
    for module in (client_messages, pool_messages, queue_messages)
    for kind in vars(module).values()
    if isinstance(kind, type) and issubclass(kind, Event) and hasattr(kind, "TYPE")
}


def _message(data: bytes) -> None:
    """A message is what it says it is, or what a queue that it lies in says."""
    value = wire.loads(data)
    named = value.get("type") if isinstance(value, dict) else None
    kind = _KINDS.get(named) if isinstance(named, str) else None
    kind = kind or sorted(_KINDS.values(), key=lambda each: each.TYPE)[len(data) % len(_KINDS)]
    message = wire.parse(data, kind, wire.MAX_TRUSTED_BYTES)
    assert wire.parse(message.to_json(), kind, wire.MAX_TRUSTED_BYTES) == message
    if isinstance(message, client_messages.CompileRequested):
        for payload in message.data.payloads():
            assert payload.inline is None or sha256(payload.content()) == payload.digest
        message.data.by_reference()


_SIGNER = LocalSigner.generate()
_TRUSTED = [trusted_key(_SIGNER.public_key.pem)]
_ARCHIVE = modules.archive()
_ENVELOPE = modules.envelope(_ARCHIVE, _SIGNER)
_MANIFEST_DIGEST = archive.read_archive(_ARCHIVE).manifest_digest


def _archive(data: bytes) -> None:
    """Of all archives the signed one alone verifies; why another does not, is said in any case."""
    reasons = archive_changes.describe_changes(data, _MANIFEST_DIGEST)
    assert reasons
    assert all(reason.isprintable() for reason in reasons)
    if data == _ARCHIVE:
        return
    try:
        verify_module(data, _ENVELOPE, _TRUSTED)
    except wire.Rejection:
        archive.read_archive(data)
    else:
        raise AssertionError("a changed archive verifies")


def _envelope(data: bytes) -> None:
    """An envelope that still verifies says what the genuine one says."""
    module = verify_module(_ARCHIVE, data, _TRUSTED)
    assert dsse_payload(data) == dsse_payload(_ENVELOPE)
    assert module.statement.archive_digest == sha256(_ARCHIVE)


def dsse_payload(data: bytes) -> bytes:
    """Return what an envelope carries, as Python's own JSON reader and base64 take it."""
    import base64

    text = json.loads(data)["payload"].translate(str.maketrans("-_", "+/"))
    return base64.b64decode(text + "=" * (-len(text) % 4))


def _statement(data: bytes) -> None:
    """A trusted key has signed anything: still no error but ours."""
    verify_module(_ARCHIVE, dsse.sign(PAYLOAD_TYPE, data, _SIGNER), _TRUSTED)


def _answer(data: bytes) -> None:
    """What comes out of a sandbox is read as what was expected, or refused."""
    refused: decoder.Malformed | None = None
    for kind in (InspectedModel, Inspection, list[str], dict[str, float], tuple[np.ndarray, ...]):
        try:
            decoder.decode(kind, data)
            return
        except decoder.Malformed as error:
            refused = error
    try:
        error = error_transfer.decode(json.loads(data[4:]))
    except (ValueError, RecursionError):  # as `sandbox.calls` does
        assert refused is not None
        raise refused from None
    assert all(reason.isprintable() for reason in error.reasons)


def _answers() -> tuple[bytes, ...]:
    from tests.support.models.builders import tiny_onnx
    from tinymlaas.models.summary import inspect

    values: Sequence[object] = (
        inspect(tiny_onnx(), "m"),
        ["a", "b"],
        {"a": 1.5},
        (np.ones((2, 3), "f4"), np.arange(4)),
    )
    failed = json.dumps({"error": "InvalidModel", "reasons": ["it is damaged"]}).encode()
    return (
        *(encoder.encode(value) for value in values),
        len(failed).to_bytes(4, "little") + failed,
    )


@functools.cache
def targets() -> tuple[Target, ...]:
    """Return all targets; their shares make a hundred."""
    json_mutations = (*BYTES, *[json_.tree] * 12, json_.doubled)
    onnx = (*BYTES, *[protobuf_.message] * 16)
    tflite = (*BYTES, *[tflite_.objects] * 6)
    answer = (*BYTES, *[json_.behind_its_length] * 12, *[json_.within] * 4)
    statement = dsse.parse(_ENVELOPE).payload
    onnx_seeds = seeds_.read("onnx", "found/onnx")
    tflite_seeds = seeds_.read("tflite", "found/tflite")
    return (
        Target("onnx", 20, onnx_seeds, onnx, _onnx),
        Target("onnx in the sandbox", 8, onnx_seeds, onnx),
        Target("tflite", 16, tflite_seeds, tflite, _tflite),
        Target("tflite in the sandbox", 6, tflite_seeds, tflite),
        Target("npz", 5, seeds_.read("npz", "found/npz"), (*BYTES, archives_.repacked), _npz),
        Target("npy", 2, seeds_.read("npy", "found/npy"), BYTES, _samples),
        Target("table", 5, seeds_.read("table", "found/table"), BYTES, _samples),
        Target("sound", 2, _sounds(), BYTES, _sound),
        Target("message", 16, seeds_.read("messages", "found/message"), json_mutations, _message),
        Target(
            "archive",
            8,
            (_ARCHIVE, *seeds_.read("found/archive")),
            (*BYTES, *[archives_.ours] * 8),
            _archive,
        ),
        Target(
            "envelope", 5, (_ENVELOPE, *seeds_.read("found/envelope")), json_mutations, _envelope
        ),
        Target(
            "statement", 3, (statement, *seeds_.read("found/statement")), json_mutations, _statement
        ),
        Target(
            "answer",
            4,
            (*_answers(), *seeds_.read("found/answer")),
            answer,
            _answer,
            (decoder.Malformed,),
        ),
    )
