"""How samples lie in an array: what fits in one way is taken, what fits in several is asked."""

import numpy as np
import pytest

from tests.support.samples.files import npz, read, spec, values
from tinymlaas.contract.errors import UsageError

N = 5


def counted(*shape: int) -> np.ndarray:
    return np.arange(N * np.prod(shape), dtype=np.float32).reshape(N, *shape)


@pytest.mark.parametrize(
    ("wanted", "saved"),
    [
        ((1, 8, 8), (8, 8)),
        ((8, 8), (1, 8, 8, 1)),
        ((1, 3, 4, 4), (48,)),
        ((1, 3, 4, 4), (3, 16)),
        ((1, 30), (10, 3)),
        ((6, 3), (6, 3)),
        ((4, 4, 3), (4, 4, 3)),
        ((1,), ()),
    ],
)
def test_unit_and_merged_axes_of_samples_are_accepted(
    wanted: tuple[int, ...], saved: tuple[int, ...]
) -> None:
    array = counted(*saved)
    found = read(npz(x=array), spec(*wanted))
    np.testing.assert_array_equal(values(found), array.reshape(N, *wanted))
    assert found.remarks == ()


def test_only_fitting_axis_order_is_used_and_reported() -> None:
    array = counted(3, 6)
    found = read(npz(x=array), spec(1, 6, 3))
    np.testing.assert_array_equal(values(found)[:, 0], array.transpose(0, 2, 1))
    assert found.remarks == ("d.npz: samples of 'x', 3×6, were transposed for the input's 1×6×3",)
    image = counted(4, 5, 3)
    found = read(npz(x=image), spec(1, 3, 4, 5))
    np.testing.assert_array_equal(values(found)[:, 0], np.moveaxis(image, 3, 1))


@pytest.mark.parametrize(
    ("wanted", "saved", "words"),
    [
        ((1, 3, 4, 4), (4, 4, 3), r"\(4, 4, 3\), the input 1×3×4×4: .*x\.transpose\(0, 3, 1, 2\)"),
        ((3, 6), (2, 9), r"\(2, 9\), the input 3×6; give one sample per row"),
        ((3, 6), (17,), r"\(17,\), the input 3×6"),
        ((4, 4, 3), (16, 4), r"\(16, 4\), the input 4×4×3"),
        ((3, 4, 4), (16, 3), r"\(16, 3\), the input 3×4×4"),
    ],
)
def test_ambiguous_or_unfit_layout_is_refused_with_both_shapes(
    wanted: tuple[int, ...], saved: tuple[int, ...], words: str
) -> None:
    with pytest.raises(UsageError, match=words):
        read(npz(x=counted(*saved)), spec(*wanted))


def test_samples_along_the_last_axis_get_a_moveaxis_hint() -> None:
    with pytest.raises(UsageError, match=r"along the last axis, give np\.moveaxis\(x, -1, 0\)"):
        read(npz(x=np.moveaxis(counted(8, 8), 0, -1)), spec(1, 8, 8))


def test_one_sample_may_come_without_its_axis() -> None:
    image = np.arange(64.0).reshape(8, 8)
    for saved in (image, image[None], image[None, None, None]):
        found = read(npz(x=saved, labels=[3]), spec(1, 8, 8), output=spec(10))
        np.testing.assert_array_equal(values(found), image[None, None])


def test_sample_limit_applies_in_every_array_layout() -> None:
    for array in (counted(6, 3), np.asfortranarray(counted(6, 3)), counted(6, 3)[None]):
        found = read(npz(x=array, labels=range(N)), spec(6, 3), limit=2)
        np.testing.assert_array_equal(values(found), counted(6, 3)[:2])
        assert found.labels is not None
        assert found.labels.tolist() == [0, 1]
