"""Presents PNG and JPEG files, or an array of pictures, as the samples of a model or module."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from math import prod
from typing import TYPE_CHECKING

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.image_front_end import (
    ImageFrontEnd,
    image_front_end,
    sizes_by_layout,
)
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import naming
from tinymlaas.data.samples.formats.file_formats import Arrays
from tinymlaas.data.samples.naming import ANONYMOUS, FOLDERS_NAME_CLASSES, LABELS, PICTURES
from tinymlaas.data.user_files.npz import ArrayHeader
from tinymlaas.models.arrays import Array

if TYPE_CHECKING:
    from tinymlaas.data.samples.formats.picture_files import FrameConverter

SIZES = "picture_sizes"
NAMES = "picture_names"
"""The arrays with the bytes and the name of each file in `PICTURES`, unless it is only one."""
LEFT_OUT = "pictures_left_out"
"""The array that counts a folder's pictures that had no room, and those of other formats."""
MAX_FILES = 1 << 20
_NAME_BYTES = 4096
# The ground truth that must move with a picture when that is cropped or scaled.
_SPATIAL_TRUTH = (naming.BOXES, naming.MASK_PICTURES)
# The ranges to which models usually scale their pixels.
_USUAL_RANGES = ((0, 1), (-1, 1), (0, 255))
# An input's range matches a usual one if its ends are off by at most this share of that.
_RANGE_TOLERANCE = 0.02
_ADVICE = 'compile with --features FILE.toml, with kind = "image" (see docs/models/cameras.md)'


class Pictures:
    """A samples file whose `array` holds `count` pictures, converted to samples on demand.

    A sample is a `camera`'s frame; for a model without a camera, it is the model's real input.
    A camera is the image preprocessing of a compiled model: its `input` is the frame, and `feeds`
    is the network's input. `unlabelled` is the explanation to show if the labels prove unusable.
    """

    remarks: tuple[str, ...] = ()
    unlabelled = ""

    def __init__(
        self, arrays: Arrays, array: str, count: int, camera: ImageFrontEnd, name: str
    ) -> None:
        """Wrap the `arrays` of the samples file called `name`, converting pictures for `camera`."""
        self._arrays = arrays
        self._array = array
        self._count = count
        self._name = name
        self._camera = camera
        self._gives_model_input = False
        self.names = arrays.names

    @cached_property
    def _frame_converter(self) -> FrameConverter:
        from tinymlaas.data.samples.formats.picture_files import (
            FrameConverter,  # it loads Pillow
        )

        return FrameConverter(self._camera.features)

    def head(self, name: str) -> ArrayHeader:
        """Return the shape and type of an array, as it is after converting the pictures."""
        if name != self._array:
            return self._arrays.head(name)
        spec = self._camera.feeds if self._gives_model_input else self._camera.input
        dtype = np.dtype(np.float32 if self._gives_model_input else np.uint8)
        return ArrayHeader((self._count, *spec.shape), dtype, fortran=False)

    def get(self, name: str, rows: int | None = None) -> Array | None:
        """Return the first `rows` of an array, with pictures converted to samples."""
        if name != self._array:
            return self._arrays.get(name, rows)
        return self._convert_rows(np.arange(self._count)[:rows])

    def conversion_remarks(self) -> list[str]:
        """Return notes for the user on how the pictures were scaled, cropped or recoloured."""
        return [f"{self._name}: {remark}" for remark in self._frame_converter.remarks]

    def _convert_rows(self, rows: Array) -> Array:
        head = self.head(self._array)
        samples = np.empty((len(rows), *head.shape[1:]), head.dtype)
        self._convert_into(samples, rows)
        return samples

    def _convert_into(self, result: Array, rows: Array) -> None:
        pixels = np.asarray(self._arrays.get(self._array, len(rows)))
        for index, picture in enumerate(pixels):
            result[index] = self._frame_converter.convert_array(picture)


class PictureFiles(Pictures):
    """One PNG or JPEG file, or those of a folder as `folders` packs them."""

    def __init__(
        self, arrays: Arrays, inputs: Sequence[TensorSpec], camera: ImageFrontEnd | None, name: str
    ) -> None:
        """Open packed picture files; raise `UsageError` if damaged or unfit for the `inputs`."""
        if len(inputs) != 1:
            raise UsageError(
                f"{name}: has pictures for one input, but the model has {len(inputs)} inputs. "
                "Give a file with an array for each input, as written by "
                f"{naming.savez_hint(inputs)}"
            )
        front_end, remarks = (camera, []) if camera else _infer_image_front_end(inputs[0], name)
        # File n has the bytes from `_ends[n]` to `_ends[n + 1]`.
        self._ends = _file_offsets(arrays, name)
        super().__init__(arrays, ANONYMOUS, len(self._ends) - 1, front_end, name)
        self._gives_model_input = camera is None
        self.names = (
            ANONYMOUS,
            *(
                array_name
                for array_name in (LABELS, naming.GROUPS, *_SPATIAL_TRUTH)
                if array_name in arrays.names
            ),
        )
        if LABELS in arrays.names and arrays.head(LABELS).dtype.kind == "U":
            self.unlabelled = FOLDERS_NAME_CLASSES
        if LEFT_OUT in arrays.names:
            too_many, unsupported_count = np.asarray(arrays.get(LEFT_OUT)).tolist()
            if too_many:
                remarks.append(
                    f"only {self._count:,} pictures were read, since they are so large: scale them "
                    "down to use more"
                )
            if unsupported_count:
                remarks.append(
                    f"left out {unsupported_count:,} of its pictures, which are not PNG or JPEG"
                )
        self.remarks = (*arrays.remarks, *(f"{name}: {remark}" for remark in remarks))

    def head(self, name: str) -> ArrayHeader:
        """Return the shape and type of an array, as it is after decoding pictures and masks."""
        if name != naming.MASK_PICTURES:
            return super().head(name)
        from tinymlaas.data.samples.formats.picture_truth import input_size

        shape = (self._count, *input_size(self._camera.features)[::-1])
        return ArrayHeader(shape, np.dtype(np.int16), fortran=False)

    def get(self, name: str, rows: int | None = None) -> Array | None:
        """Return the first `rows` of an array, with boxes and masks as the network sees them."""
        if name in _SPATIAL_TRUTH:
            return self._fit_truth(name, np.arange(self._count)[:rows])
        return super().get(name, rows)

    def _fit_truth(self, name: str, rows: Array) -> Array:
        """Return the boxes or masks (`name`) of the pictures `rows`, cropped and scaled as they."""
        from tinymlaas.data.samples.formats.picture_truth import fit_boxes, fit_mask

        keys = self._camera.features
        truth = self._arrays.get(name)
        names = self._arrays.get(NAMES)
        are_boxes = name == naming.BOXES
        in_pixels = naming.IN_PIXELS in self._arrays.names
        # Boxes need their picture's file for its size. A mask is a file itself.
        array, sizes = (PICTURES, SIZES) if are_boxes else (name, naming.MASK_SIZES)
        offsets = _file_offsets(self._arrays, self._name, array, sizes)
        # Boxes have the shape [pictures, boxes, 5].
        fits = not are_boxes or self._arrays.head(name).shape[::2] == (self._count, 5)
        if (
            truth is None
            or truth.dtype.kind not in "fu"
            or len(offsets) != self._count + 1
            or not fits
        ):
            raise UsageError(
                f"{self._name}: '{name}' does not match its pictures. Give one entry for each "
                "picture"
            )
        content = np.asarray(self._arrays.get(array))
        placed = []
        for row in rows.tolist():
            file = self._name if names is None else f"{self._name}/{names[row]}"
            data = content[offsets[row] : offsets[row + 1]].tobytes()
            placed.append(
                fit_boxes(truth[row], data, file, keys, in_pixels=in_pixels)
                if are_boxes
                else fit_mask(data, f"the mask of {file}", keys)
            )
        return np.array(placed)

    def rows_at(self, name: str, rows: Array) -> Array:
        """Decode only the pictures with the indices `rows`, or return those rows of the labels."""
        if name in _SPATIAL_TRUTH:
            return self._fit_truth(name, rows)
        if name == ANONYMOUS:
            return self._convert_rows(rows)
        return np.asarray(np.asarray(self.get(name))[rows])

    def _convert_into(self, result: Array, rows: Array) -> None:
        from tinymlaas.models.features.image import ImagePlan

        content = np.asarray(self._arrays.get(PICTURES))
        names = self._arrays.get(NAMES)
        plan = ImagePlan(self._camera.features)
        for index, row in enumerate(rows.tolist()):
            name = self._name if names is None else f"{self._name}/{names[row]}"
            data = content[self._ends[row] : self._ends[row + 1]].tobytes()
            frame = self._frame_converter.convert_file(data, name)
            result[index] = (plan(frame) if self._gives_model_input else frame).reshape(
                result.shape[1:]
            )


def find_pictures(
    arrays: Arrays, inputs: Sequence[TensorSpec], camera: ImageFrontEnd | None, name: str
) -> Pictures | None:
    """Return the pictures among the `arrays` of the file `name`, if there are any.

    For a `camera`, an array of uint8 pictures counts too, unless it has the size of frames.

    Raises:
        UsageError: there are files of pictures, which the model does not take.
    """
    if PICTURES in arrays.names:
        return PictureFiles(arrays, inputs, camera, name)
    if camera is None or len(inputs) != 1:
        return None

    def are_pictures(array: str) -> bool:
        try:
            head = arrays.head(array)
        except UsageError:
            return False
        shape = head.shape
        frame_size = inputs[0].size
        coloured = len(shape) == 4 and shape[3] in (1, 3)
        # A last axis of up to 4 would be the channels of one picture, not the width of many.
        grey = len(shape) == 3 and shape[2] > 4
        has_frame_size = frame_size in (prod(shape), prod(shape[1:]))
        return head.dtype == np.uint8 and (coloured or grey) and all(shape) and not has_frame_size

    try:
        (array,) = naming.assign_roles(arrays.names, inputs, are_pictures, name).inputs
    except UsageError:  # `load` says what is wrong
        return None
    if not are_pictures(array):
        return None
    return Pictures(arrays, array, arrays.head(array).shape[0], camera, name)


def _file_offsets(arrays: Arrays, name: str, files: str = PICTURES, lengths: str = SIZES) -> Array:
    """Return where each file begins in the array `files`, and where the last one ends."""

    def has(array: str, shape: tuple[int, ...], kind: str) -> bool:
        """Return whether `array` has this shape and kind of type; an absent one passes too."""
        if array not in arrays.names:
            return True
        head = arrays.head(array)
        return (head.shape, head.dtype.kind) == (shape, kind) and head.dtype.itemsize <= _NAME_BYTES

    content = arrays.head(files)
    count = prod(arrays.head(lengths).shape) if lengths in arrays.names else 1
    parts = ((lengths, (count,), "i"), (NAMES, (count,), "U"), (LEFT_OUT, (2,), "i"))
    if has(files, (content.bytes,), "u") and count <= MAX_FILES and all(has(*p) for p in parts):
        sizes = np.asarray(arrays.get(lengths) if lengths in arrays.names else [content.bytes])
        if (sizes >= 0).all() and sizes.sum() == content.bytes:
            return np.concatenate([[0], sizes.cumsum()])
    raise UsageError(
        f"{name}: '{files}' must be the bytes of files, with the size of each in '{lengths}'. Save "
        "the file again in that form"
    )


def _infer_image_front_end(spec: TensorSpec, name: str) -> tuple[ImageFrontEnd, list[str]]:
    """Infer the image front end of a model that has none from its input's shape and quantisation.

    Returns the front end, and a remark on what was assumed.

    Raises:
        UsageError: the input is not an image, or its type does not show how pixels are scaled.
    """
    from tinymlaas.contract.front_ends.image_keys import MAX_FRAME_BYTES, ImageFeatures

    # The (height, width, depth) of each possible order of the axes. They must agree.
    image_sizes = set(sizes_by_layout(spec.shape).values())
    if len(image_sizes) != 1 or 3 * prod(min(image_sizes)[:2]) > MAX_FRAME_BYTES:
        raise UsageError(
            f"{name}: has pictures, but the model's input '{spec.name[:80]}' does not have a "
            f"picture's shape; if it takes pictures, {_ADVICE}"
        )
    # Assume that the pixels 0 to 255 span the input's 8 bits. A pixel's real value is then
    # (pixel - mean) / deviation, and the ends of that range must be usual ones.
    mean = 0.0
    deviation = 1.0
    if (quantization := spec.quantization) is not None:
        mean = quantization.zero_point + (128 if spec.dtype is DType.INT8 else 0)
        deviation = 1 / quantization.scale
    ends = np.array([-mean, 255 - mean]) / deviation
    matching_ranges = [
        pixel_range
        for pixel_range in _USUAL_RANGES
        if abs(ends - pixel_range).max() <= _RANGE_TOLERANCE * np.ptp(pixel_range)
    ]
    if not matching_ranges or not (
        spec.dtype is DType.UINT8 or (spec.dtype is DType.INT8 and quantization)
    ):
        raise UsageError(
            f"{name}: has pictures, but the model does not show how their pixels must be scaled: "
            f"{_ADVICE}"
        )
    ((height, width, depth),) = image_sizes
    (low, high) = matching_ranges[0]
    keys = {"kind": "image", "format": "rgb888", "width": width, "height": height, "resize": "fit"}
    features = ImageFeatures.model_validate(keys | {"mean": mean, "deviation": deviation})
    remark = (
        f"pictures were given to the model {'in grey' if depth == 1 else 'as RGB'}, from {low} to "
        f"{high} as the range of its input suggests. To change that, use --features"
    )
    return image_front_end(features, spec), [remark]
