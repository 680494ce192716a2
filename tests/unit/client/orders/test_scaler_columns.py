"""The headings that a scaler was fitted on reach the module, and order later tables."""

from __future__ import annotations

import numpy as np
import pytest
from sklearn.preprocessing import StandardScaler

from tests.support.project.project import DIGITS
from tinymlaas.client.orders.compile_order import make_order
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.options import Options

COLUMNS = ("speed", "load", "heat")


def fit_scaler() -> StandardScaler:
    scaler = StandardScaler().fit(np.arange(12.0).reshape(4, 3))
    scaler.feature_names_in_ = np.array(COLUMNS, object)  # as a fit on a DataFrame sets it
    return scaler


@pytest.mark.parametrize("wrap", [lambda scaler: scaler, lambda scaler: {"scaler": scaler}])
def test_an_order_names_the_scalers_columns(wrap) -> None:
    options = Options(board="host", features=wrap(fit_scaler()))
    order, _ = make_order("acme", DIGITS / "digits.onnx", options)
    assert order.prepared.headings == COLUMNS


def test_samples_with_the_scalers_columns_in_another_order_are_refused(tmp_path) -> None:
    (table := tmp_path / "rows.csv").write_text("heat,load,speed\n1,2,3\n4,5,7\n")
    options = Options(board="host", features=fit_scaler(), calibration=table)
    with pytest.raises(UsageError, match="speed,load,heat"):
        make_order("acme", DIGITS / "digits.onnx", options)
