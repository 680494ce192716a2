"""Defines the facts about a job's original files that the client's conversion would lose."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.codes import Code
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.front_ends.sensor import KnownRecordings, Sensor, TrainedWindows
from tinymlaas.contract.requests.race import Share

MAX_HEADINGS_BYTES = 6000  # as JSON; a farm takes orders of 16 KiB
MAX_ADDRESS_CHARS = 2000
# Visible ASCII without a login, a query or a fragment, which may hold secrets.
_ADDRESS = r"^(https|s3)://[A-Za-z0-9%._:\[\]-]+(/[!$-;=@-~]*)?$"
ModelAddress = Annotated[str, Field(max_length=MAX_ADDRESS_CHARS, pattern=_ADDRESS)]
SampleRole = Literal["calibration", "data", "recordings"]


class Prepared(Model):
    """What the client states about a job's sources. The farm records it in the module unchecked.

    - `converted_from`: the SHA-256 of the file that the client converted, such as a pickle.
    - `headings`: the column names of a DataFrame that was sent as an array.
    - `min_accuracy`: the limit that the client applies to a training.
    - `address`: where the client downloaded the model.
    - `trained_windows`: how its training cut recordings, if the model is from a trained module.
    - `known_recordings`: those that have trained it, if the job tests it on new ones.
    - `training_data`: takes its place if more than the fingerprints and the rate is needed.
    - `data_was_known`: the client has left the test data out, since it has trained the model.
    - `data_is_unchecked`: the client could not tell whether the test data has trained the model.
    - `calibration_is_known`: the calibration samples have trained it, so their labels are ignored.
    - `user_files`: the SHA-256 of each file or folder of samples that the client has packed.
    - `farm_judges`: no client will reject a poor training of packed recordings, so the farm does.
    """

    converted_from: Sha256 | None = omittable(None)
    headings: Annotated[tuple[str, ...], Field(max_length=MAX_HEADINGS_BYTES)] = omittable(())
    min_accuracy: Share | None = omittable(None)
    address: ModelAddress | None = omittable(None)
    trained_windows: TrainedWindows | None = omittable(None)
    known_recordings: KnownRecordings | None = omittable(None)
    training_data: KnownRecordings | None = omittable(None)
    data_was_known: bool = omittable(False)
    data_is_unchecked: bool = omittable(False)
    calibration_is_known: bool = omittable(False)
    user_files: dict[SampleRole, Sha256] = omittable({})
    farm_judges: bool = omittable(False)

    def list_warnings(self) -> tuple[str, ...]:
        """Return the warnings on samples that have trained the model, or may have."""
        is_known = self.data_was_known or self.calibration_is_known
        warnings = (Code.KNOWN_SAMPLES(),) if is_known else ()
        return (*warnings, Code.UNCHECKED_SAMPLES()) if self.data_is_unchecked else warnings

    def adapt_for_calibration(self, sensor: Sensor | None) -> Sensor | None:
        """Return the `sensor` settings with which a quantiser reads its samples."""
        if not self.calibration_is_known:
            return sensor
        return (sensor or Sensor()).model_copy(update={"ignores_labels": True})
