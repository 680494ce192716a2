"""Results of jobs whose candidates have a modelled time on a board."""

from tests.support.scheduler.candidate_reports import VERIFIED, report
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.job.client_messages import JobEnd, JobEnded, JobState
from tinymlaas.contract.job.order import CompileOrder, Payload, upload_key
from tinymlaas.contract.module.timing import FlashReads, Work
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.scheduler.rules.race_rules import make_compile_result
from tinymlaas.targets import catalog, speed

BOARD = catalog.get("nucleo-l4r5zi")


def work(cycles, lines):
    """A loop of 64 bytes that reads `lines` of 8 bytes once."""
    reads = tuple((lines >> step,) * 16 for step in range(3))
    flash = FlashReads(
        code_bytes=(4000,) * 4 + (64,) * 12, jumps=(60,) * 4 + (0,) * 12, lines=reads
    )
    return Work(cycles=cycles, instructions=1000, flash=flash)


def candidate(instructions, done, board=BOARD):
    built = report(VERIFIED, instructions, 50, 40).model_copy(update={"work": done})
    return speed.with_estimated_time(built, board)


def ended():
    model = Payload(digest="0" * 64, reference=upload_key("t", "0" * 64))
    order = CompileOrder(tenant="t", name="m", model=model, device=BOARD)
    result = make_compile_result(
        [candidate(1, None), candidate(1000, work(2000, 200))], Objective.LATENCY
    )
    coded = result.candidates[0].model_copy(update={"reason_code": ReasonCode.TOO_LARGE})
    result = result.model_copy(update={"candidates": (coded, result.candidates[1])})
    end = JobEnd(tenant="t", job_id="j", state=JobState.DONE, result=result, order=order)
    return JobEnded(id="e", source="s", data=end)
