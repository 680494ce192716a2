"""The layers that extract features from a signal or a camera frame."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.float32 import FloatLayer, Floats
from tinymlaas.compiler.strides import Shape
from tinymlaas.contract.front_ends.features import FrontEnd
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.contract.tensors import DType

if TYPE_CHECKING:
    from tinymlaas.models.features.tables import SparseFilterBank


@dataclass(frozen=True, eq=False)
class FourierLayer(FloatLayer):
    """Computes the `points`-point DFT of each frame of a signal; frames are `step` samples apart.

    The input is [rows, length, 1 or 2], real or complex; the output [rows, frames, bins, 2]. A
    frame is `taken` samples times the `window`, and then zeros.
    """

    input_shape: tuple[int, int, int]
    output_shape: tuple[int, int, int, int]
    points: int
    taken: int
    step: int = 0
    window: Floats | None = None


@dataclass(frozen=True, eq=False)
class FilterBankLayer(FloatLayer):
    """Multiplies each spectrum row by a sparse filter bank (`bands`), such as mel filters."""

    input_shape: tuple[int, int]
    output_shape: tuple[int, int]
    bands: SparseFilterBank

    @property
    def macs(self) -> int:
        """The number of multiply-accumulates that applying the filter bank takes."""
        return self.input_shape[0] * self.bands.weights.size


@dataclass(frozen=True, eq=False)
class CameraLayer(Layer):
    """Converts a camera's frame into a network's input.

    Its step has two inputs: the frame in the arena, and a pointer. If the pointer is not null, the
    frame is read from that address instead.
    """

    front_end: ImageFrontEnd

    @property
    def input_shape(self) -> Shape:
        """The shape of the raw camera frame, in bytes."""
        return self.front_end.input.shape

    @property
    def output_shape(self) -> Shape:
        """The shape of the network input that the camera frame is converted to."""
        return self.front_end.feeds.shape


@dataclass(frozen=True, eq=False)
class ScaleLayer(Layer):
    """Scales real readings into a network's input."""

    front_end: ScaleFrontEnd

    @property
    def input_shape(self) -> Shape:
        """The shape of the readings."""
        return self.front_end.feeds.shape

    @property
    def output_shape(self) -> Shape:
        """The shape of the network's input, which is the same."""
        return self.front_end.feeds.shape


@dataclass(frozen=True, eq=False)
class FrontEndLayer(Layer):
    """Computes a network's input features from raw samples; further outputs are its state."""

    front_end: FrontEnd

    @property
    def input_shape(self) -> Shape:
        """The shape of the raw sensor samples that feature extraction reads."""
        return self.front_end.input.shape

    @property
    def output_shape(self) -> Shape:
        """The shape of the extracted features, which are the network's input."""
        return self.front_end.feeds.shape

    @property
    def kept(self) -> int:
        """The number of samples that a stream keeps between calls, or a filter between frames."""
        definition = self.front_end.features.definition
        if definition.filter_sos and not definition.continuous:
            # Padding mirrors as many samples as the last frame reaches beyond the clip.
            end = (
                definition.start + (self.front_end.frames - 1) * definition.hop + definition.window
            )
            # The mirror and pre-emphasis each take one more.
            return max(definition.window, end - self.front_end.samples) + 2
        # Pre-emphasis needs one more sample, the one before. A sample has a number for each axis.
        return (definition.hop - definition.start + bool(definition.preemphasis)) * definition.axes

    @property
    def filter_words(self) -> int:
        """The 32-bit words of the kept samples and of the state of a filter; 0 without one."""
        from tinymlaas.models.features.filtering import STATE_WORDS  # few modules need it

        sections = len(self.front_end.features.definition.filter_sos)
        return self.kept + STATE_WORDS * sections if sections else 0

    @property
    def state_buffers(self) -> tuple[tuple[str, int, DType], ...]:
        """The name, size and type of each buffer that feature extraction keeps between calls.

        All start as zeros.
        """
        definition = self.front_end.features.definition
        # The "micro" front end also keeps an estimate of the noise in each band.
        noise = [("noise", definition.bands, DType.INT32)] if definition.kind == "micro" else []
        samples = ("last samples", self.kept, DType.INT16)
        if definition.filter_sos:
            samples = ("filtered samples", self.filter_words, DType.INT32)
        return (samples, *noise) if definition.continuous else ()
