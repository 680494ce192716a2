"""Released schedulers refuse unknown fields in a variant's estimate."""

import json

from tinymlaas.contract.job.jobs import Outcome, VariantEstimate
from tinymlaas.contract.job.pool_messages import TaskEnd, TaskEnded
from tinymlaas.contract.results.report import CandidateReport


def test_sizes_of_variants_are_visible_only_to_newer_readers() -> None:
    sized = VariantEstimate(options={}, extra_cycles=5, flash_bytes=900, ram_bytes=80)
    report = CandidateReport(compiler="native", kernels="portable", status="verified")
    outcome = Outcome(report=report, variants=(VariantEstimate(options={}), sized))
    end = TaskEnd(
        task_id="a" * 32, action="a" * 64, pool="native", worker="w", status="done", outcome=outcome
    )
    sent = TaskEnded(id="1", source="test", data=end).to_json()
    visible = json.loads(sent)["data"]["outcome"]["variants"][1]
    assert visible["extra_cycles"] == 5
    assert not {"flash_bytes", "ram_bytes"} & set(visible)
    assert TaskEnded.model_validate_json(sent).data == end
