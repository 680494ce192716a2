"""The lines that `quantize` prints."""

import pytest

from tests.support.scheduler.facts import quantisation
from tinymlaas.client.reports.render import reports


@pytest.mark.parametrize("has_data", [False, True])
def test_accuracy_on_calibration_samples_is_shown_only_without_other_data(has_data: bool) -> None:
    figures = {"float_accuracy": 1.0, "quantised_accuracy": 0.5, "evaluated_on_data": has_data}
    lines = list(reports.quantisation(quantisation(0.01).model_copy(update=figures)))
    line = "accuracy    50.00% (float: 100.00%) on the 1 calibration sample"
    assert (line in lines) != has_data
