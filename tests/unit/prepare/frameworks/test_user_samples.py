"""A conversion is compared with its framework on the job's samples, also on a sensor's."""

import numpy as np
import pytest

from tinymlaas.client.orders.model_files import load_job_model
from tinymlaas.contract.requests.options import Options

MOTION = {"kind": "motion", "sample_rate": 50, "axes": 1, "resolution": 0.01, "window": 32}


@pytest.mark.full_setup
@pytest.mark.parametrize(
    ("options", "shape"),
    [({"features": MOTION}, (20, 32, 1)), ({"stream": 1, "time_axis": 1}, (37,))],
    ids=["features", "stream"],
)
def test_readings_are_turned_into_the_models_inputs(options, shape):
    from sklearn.linear_model import LogisticRegression

    random = np.random.default_rng(0)
    model = LogisticRegression().fit(random.normal(size=(30, 18)), np.arange(30) % 3)
    readings = random.normal(size=shape).astype("f4")
    assert load_job_model(model, Options(data=readings, **options)).compared_samples == 20
