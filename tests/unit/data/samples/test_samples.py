import inspect
import io
import zipfile
from pathlib import Path

import numpy as np
import pytest

from tests.support.samples.loading import load_samples
from tinymlaas.cli import jobs as cli_jobs
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.data.samples import check_file
from tinymlaas.models.predicted_classes import accuracy

SPEC = TensorSpec(name="image", shape=(1, 2, 2), dtype=DType.FLOAT32)


def npz(**arrays: object) -> bytes:
    file = io.BytesIO()
    np.savez_compressed(file, **arrays)
    return file.getvalue()


def test_samples_are_found_by_input_name_or_x_and_reshaped() -> None:
    images = np.arange(12, dtype=np.uint8).reshape(3, 4)
    for name in ("image", "x"):
        loaded = load_samples(npz(**{name: images, "labels": [1, 2, 3]}), "d.npz", [SPEC], 2)
        assert [sample[0].shape for sample in loaded.samples] == [(1, 2, 2)] * 2
        assert loaded.samples[1][0].dtype == np.float32
        assert loaded.samples[1][0].ravel().tolist() == [4, 5, 6, 7]
        assert loaded.labels is not None
        assert loaded.labels.tolist() == [1, 2]


def damaged() -> bytes:
    data = bytearray(npz(x=np.random.default_rng(0).standard_normal((50, 4))))
    data[200] ^= 0xFF
    return bytes(data)


def encrypted() -> bytes:
    data = bytearray(npz(x=np.zeros((1, 4))))
    data[6] |= 1  # bit 0 of the flags, in the header and in the directory
    data[data.index(b"PK\x01\x02") + 8] |= 1
    return bytes(data)


def no_array() -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("x.npy", b"\x93NUMPY\x01\x00\xff\xff{")
    return file.getvalue()


def bytes_only() -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("x", b"hello")
    return file.getvalue()


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "cannot be read as .npz"),
        (b"PK\x03\x04", "cannot be read as .npz"),
        (damaged(), "cannot be read as .npz"),
        (encrypted(), "cannot be read as .npz"),
        (no_array(), "cannot be read as .npz"),
        (bytes_only(), "its member 'x' is not an array"),
        (npz(x=np.array([{}], dtype=object)), "cannot be read as .npz"),
        (npz(y=np.zeros((1, 4))), "has no array 'image' .it has y"),
        (npz(x=np.zeros((1, 5), np.float32)), r"has shape \(5,\), the input 1×2×2"),
        (npz(x=np.float32(1)), "has shape"),
        (npz(x=np.zeros((0, 4), np.float32)), "has shape|no samples"),
        (npz(x=np.zeros((1, 4), np.complex64)), "is complex64, the input is float32"),
        (npz(x=np.zeros((2, 4)), labels=[1]), r"different numbers of samples: \[1, 2\]"),
        (npz(x=np.zeros((1, 4)), labels=3), "labels' must hold one integer per sample"),
        (npz(x=np.zeros((1, 4)), labels=[[0, 0.5]]), "labels' must hold one integer per sample"),
        (npz(x=np.zeros((1, 4)), labels=["cat"]), "labels' must hold one integer per sample"),
        (npz(x=np.zeros((1, 4)), labels=[np.nan]), "labels' must hold one integer per sample"),
    ],
)
def test_unusable_samples_are_refused_with_a_reason(data: bytes, reason: str) -> None:
    with pytest.raises(UsageError, match=reason):
        load_samples(data, "d.npz", [SPEC])


INT8 = SPEC.model_copy(
    update={"dtype": DType.INT8, "quantization": Quantization(scale=0.5, zero_point=3)}
)


@pytest.mark.filterwarnings("error::RuntimeWarning")
@pytest.mark.parametrize("spec", [SPEC, INT8], ids=["float32", "int8"])
@pytest.mark.parametrize("number", [np.nan, np.inf])
def test_nan_or_infinite_samples_are_refused(number: float, spec: TensorSpec) -> None:
    values = np.zeros((3, 4), np.float32)
    values[1, 2] = number
    with pytest.raises(UsageError, match="sample 1 of 'image' holds NaN or infinity"):
        load_samples(npz(x=values), "d.npz", [spec])


@pytest.mark.filterwarnings("error::RuntimeWarning")
def test_numbers_beyond_the_input_s_type_are_refused_or_saturate() -> None:
    large = npz(x=np.full((1, 4), 1e300))
    with pytest.raises(UsageError, match="or a number beyond float32"):
        load_samples(large, "d.npz", [SPEC])
    fine = INT8.model_copy(update={"quantization": Quantization(scale=1e-20, zero_point=0)})
    ((stored,),) = load_samples(large, "d.npz", [fine]).samples
    assert stored.ravel().tolist() == [127] * 4


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (bytes_only(), "its member 'x' is not an array"),
        (b"", "cannot be read as .npz"),
        (npz(x=np.zeros((1, 4))), "has no array 'labels'"),
        (npz(x=np.zeros((1, 4)), labels=0.5), "one integer per sample"),
    ],
)
def test_unusable_samples_are_not_sent_to_the_farm(
    data: bytes, reason: str, tmp_path: Path
) -> None:
    file = tmp_path / "d.npz"
    file.write_bytes(data)
    with pytest.raises(UsageError, match=f"^d.npz: .*{reason}"):
        inspect.unwrap(cli_jobs.submit)(file, "host", Options(data=file, min_accuracy=0.9))


def test_accuracy_is_the_share_of_correct_predictions() -> None:
    outputs = [np.array([[0.1, 0.9]]), np.array([[0.8, 0.2]]), np.array([[0.3, 0.7]])]
    assert accuracy(outputs, np.array([1, 0, 0])) == pytest.approx(2 / 3)
    assert accuracy(outputs, None) is None


@pytest.mark.parametrize("shape", [(49, 10), (490,), (490, 1)], ids=str)
@pytest.mark.parametrize("limit", [None, 3, 49])
def test_sample_limit_does_not_truncate_a_single_sample(
    shape: tuple[int, ...], limit: int | None
) -> None:
    sound = np.random.default_rng(2).normal(size=shape).astype("f4")
    text, binary = io.StringIO(), io.BytesIO()
    np.savetxt(text, sound, delimiter=",")
    np.save(binary, sound)
    spec = TensorSpec(name="sound", shape=(1, 49, 10), dtype=DType.FLOAT32)
    files = {"s.npz": npz(x=sound), "s.npy": binary.getvalue(), "s.csv": text.getvalue().encode()}
    for name, data in files.items():
        (sample,) = load_samples(data, name, [spec], limit).samples
        np.testing.assert_array_equal(sample[0].ravel(), sound.ravel(), name)


def test_truncated_table_is_not_taken_for_a_single_sample() -> None:
    spec = TensorSpec(name="sound", shape=(1, 3, 2), dtype=DType.FLOAT32)
    for limit in (None, 1, 3, 4):
        with pytest.raises(UsageError, match="a sample of 'sound' has shape"):
            load_samples(b"1,2\n" * 9, "s.csv", [spec], limit)


def test_file_without_samples_is_refused() -> None:
    with pytest.raises(UsageError, match="holds no samples"):
        load_samples(npz(x=np.zeros((0, 4)), labels=np.zeros(0)), "d.npz", [SPEC])


@pytest.mark.parametrize(("kind", "shape"), [("|S0", (4,)), ("<f4", (10**14, 10**14, 0))])
def test_an_array_without_bytes_is_refused(kind: str, shape: tuple[int, ...]) -> None:
    head = f"{{'descr': '{kind}', 'fortran_order': False, 'shape': {shape}, }}".encode()
    member, file = b"\x93NUMPY\1\0" + len(head).to_bytes(2, "little") + head, io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("labels.npy", member)
    with pytest.raises(UsageError, match="holds nothing"):
        check_file(file.getvalue(), "d.npz", need_labels=True)
    with pytest.raises(UsageError):
        load_samples(member, "d.npy", [SPEC])
