"""A task for int8 weights stays readable for workers that do not know input factors."""

from __future__ import annotations

import json

from tinymlaas.contract.job.pool_messages import ModelFile, PoolTask, QuantiseTask, TaskSent
from tinymlaas.contract.wire import parse


def test_input_factors_are_sent_outside_the_data_that_older_workers_check() -> None:
    model = ModelFile(digest="0" * 64)
    work = QuantiseTask(model=model, activations="int8", int8_weights=True, input_factors=True)
    task = PoolTask(
        task_id="a" * 32, action="0" * 64, pool="prepare", service="s", seconds=1, work=work
    )
    sent = TaskSent(id="1", source="test", data=task).to_json()
    assert "input_factors" not in json.loads(sent)["data"]["work"]
    assert parse(sent, TaskSent).data.work == work
