"""Defines the optional capabilities that a compiler plugin declares in its description."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field, model_validator

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.models.model import ModelSummary


class Abilities(Model):
    """What the scheduler may ask of a compiler. Everything is off unless it is declared.

    `features`, `streams` and `state` say that it builds the front end (``--features``), the sliding
    window (``--stream``) and the fed-back state (``--state``) that a task's summary describes.
    A compiler that is `wrapped` gets only the bare network where it lacks one of these, and
    tinymlaas adds C for them around its functions.

    An `integers_only` compiler is not asked to compile a model without integer operators.
    With `converted_int8`, a compiler that reads int8 only as TFLite is given quantised ONNX
    models, converted to int8 TFLite with their own scales. One that also reads them converts them
    in that way itself, where it can.

    `ram_limit` says that it takes the option ``max-ram``, a number of bytes to stay within.
    `packed_weights` says that it takes the option ``packing=huffman``. With `drops_weights`, a
    module may be much smaller than its model's weights. `sizes_compression` says that the sizes
    that ``--max-loss`` predicts are those of its modules. With `own_memory`, weights and tensors
    lie in the accelerator's own memory, and `Compiled` says how much of that they need.
    With `int8_weights`, it stores the float weights of a summary with `int8_weights` as int8.

    `emulates_integers` says that it may compute the layers of a quantised model in float. Such a
    module is only chosen if no integer kernels are usable; `Compiled.emulated` can say that a
    module computes only in integers.

    `spare_kernels` maps a kernel library to another one, and is built only if that refuses the
    model. `source_kernels` give source code that cannot be linked or measured here, so a race
    builds them only if nothing else takes the model. The builds of a `quick` compiler start last.
    `named_kernels` are further kernel libraries, which only ``--compiler NAME/KERNELS`` selects.
    With `compares_variants`, its estimates have a `code_digest`, and `cycles_at_least` or
    `comparable_cycles`, by which a race leaves out variants that cannot win.

    `own_arithmetic` says that its chip does not round as the model's format prescribes. Its modules
    are then judged by their loss in the model's task, and are never ``verified``. That also holds
    for a compiler that quantises for itself: it gets the float model, and up to
    `calibration_samples` of the user's samples.

    `lacks_xtensa_tools` says that its machine cannot run Xtensa code. Its modules for those cores
    are built again once it can.
    """

    # It builds the front end (--features).
    features: bool = omittable(False)
    # It builds the sliding window (--stream).
    streams: bool = omittable(False)
    # It builds the fed-back state (--state).
    state: bool = omittable(False)
    # Where it lacks one of these three, tinymlaas adds C around the bare network.
    wrapped: bool = omittable(False)
    # It is not asked to compile a model without integer operators.
    integers_only: bool = omittable(False)
    # It takes quantised ONNX models that were converted to int8 TFLite.
    converted_int8: bool = omittable(False)
    # It takes the option max-ram, in bytes.
    ram_limit: bool = omittable(False)
    # It takes the option packing=huffman.
    packed_weights: bool = omittable(False)
    # A module may be much smaller than its model's weights.
    drops_weights: bool = omittable(False)
    # The sizes that --max-loss predicts are those of its modules.
    sizes_compression: bool = omittable(False)
    # Weights and tensors lie in the accelerator's own memory.
    own_memory: bool = omittable(False)
    # It may compute the layers of a quantised model in float.
    emulates_integers: bool = omittable(False)
    # For each spare kernel library, the one whose refusal has it built.
    spare_kernels: Annotated[dict[str, str], Field(max_length=16)] = omittable({})
    # Kernel libraries that give source code, which cannot be measured here.
    source_kernels: Annotated[tuple[str, ...], Field(max_length=16)] = omittable(())
    # Kernel libraries that only --compiler NAME/KERNELS selects.
    named_kernels: Annotated[tuple[str, ...], Field(max_length=16)] = omittable(())
    # Its builds start last.
    quick: bool = omittable(False)
    # Its estimates let a race leave out variants that cannot win.
    compares_variants: bool = omittable(False)
    # Its chip does not round as the model's format prescribes.
    own_arithmetic: bool = omittable(False)
    # The most samples that it takes, if it quantises for itself.
    calibration_samples: Annotated[int, Field(ge=0, le=10_000)] = omittable(0)
    # It stores the float weights of a summary with `int8_weights` as int8.
    int8_weights: bool = omittable(False)
    # Its machine cannot run Xtensa code.
    lacks_xtensa_tools: bool = omittable(False)

    @model_validator(mode="after")
    def _check_calibration(self) -> Abilities:
        conflicting_abilities = (
            self.features,
            self.streams,
            self.state,
            self.wrapped,
            self.integers_only,
        )
        if self.calibration_samples and any(conflicting_abilities):
            raise ValueError(
                "calibration_samples are for a plain float network: leave out features, streams, "
                "state, wrapped and integers_only"
            )
        return self

    @property
    def judged_by_loss(self) -> bool:
        """Whether its modules are judged by their loss in the task, and not by a tolerance."""
        return self.own_arithmetic or self.calibration_samples > 0

    def lacking(self, summary: ModelSummary) -> tuple[str, ...]:
        """Return which of --features, --stream, --state and --int8-weights the compiler lacks."""
        flags = () if self.wrapped else self._missing_ability_reasons(summary)
        lacks_weights = summary.int8_weights and not self.int8_weights
        return (*flags, "--int8-weights") if lacks_weights else flags

    def needs_wrapper(self, summary: ModelSummary) -> bool:
        """Return whether tinymlaas must add feature or streaming code around the network."""
        return self.wrapped and bool(self._missing_ability_reasons(summary))

    def _missing_ability_reasons(self, summary: ModelSummary) -> tuple[str, ...]:
        """Return the flags that the model was prepared with, but the compiler cannot build."""
        stream = summary.stream
        windowed = stream is not None and stream.window is not None
        needs = (
            ("--features", summary.front_end is not None, self.features),
            ("--stream", windowed, self.streams),
            ("--state", stream is not None and (bool(stream.state) or not windowed), self.state),
        )
        return tuple(flag for flag, needed, has_ability in needs if needed and not has_ability)

    def emulates(self, summary: ModelSummary) -> bool:
        """Return whether the compiler may compute this model's integer layers in float."""
        return self.emulates_integers and summary.quantised


NONE = Abilities.model_construct()
