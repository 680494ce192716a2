"""Runs a task's handler, and turns its result or its error into the task's end."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import MachineFault, Rejection, TinymlaasError, UnsupportedModel
from tinymlaas.contract.job.faults import StoreFault
from tinymlaas.contract.job.pool_messages import (
    JudgeTask,
    PoolTask,
    TaskEnd,
    TaskStatus,
)
from tinymlaas.contract.job.task_adapter import refusal_fields
from tinymlaas.contract.results.defects import mark_defect
from tinymlaas.storage.damage import report_unusable
from tinymlaas.storage.observed import ObservedStore
from tinymlaas.storage.outage import AWAY
from tinymlaas.storage.port import ObjectUnusable
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.candidate import CompilerVersionChanged
from tinymlaas.workers.tasks.handlers import run_handler
from tinymlaas.workers.tasks.stored_results import overlap_requests
from tinymlaas.workers.tasks.task_end import make_end, retry_fields

# Faults of the store itself, after which another try may succeed. A damaged object is not one.
_STORE_AWAY = {*AWAY, "refused"}


def execute_task(
    task: PoolTask, worker: str, tools: BuildTools, *, is_store_distant: bool = False
) -> TaskEnd:
    """Run a farm `task` and return its result message, which also reports any errors."""
    # Watch the store, to learn the kind of each failed request and the errors of refused ones.
    store_faults: set[str | None] = set()
    refusals: list[StoreFault] = []
    observed_store = ObservedStore(
        tools.store, lambda _, fault, __: store_faults.add(fault), refused=refusals.append
    )
    tools = replace(tools, store=observed_store)
    try:
        with (
            overlap_requests(task, tools) if is_store_distant else nullcontext(tools) as task_tools
        ):
            end_fields = run_handler(task, task_tools)
    except Rejection as error:
        is_unsupported = isinstance(error, UnsupportedModel)
        end_fields = {"refused": True, "unsupported": is_unsupported, "reasons": error.reasons}
        end_fields |= refusal_fields(task.work)
    except CompilerVersionChanged as error:
        end_fields = {"status": TaskStatus.STALE, "reasons": error.reasons}
    except ObjectUnusable as error:  # by this code, the scheduler has the object made again
        report_unusable(error)
        end_fields = {
            "status": TaskStatus.FAILED,
            "reasons": (Code.UNUSABLE_OBJECT(why=str(error)),),
        }
    except TinymlaasError as error:
        reasons = error.reasons
        # A `JudgeTask` runs a built module on the user's samples, so the module may be at fault.
        if isinstance(task.work, JudgeTask):
            reasons = mark_defect(error, built_in=tools.compilers.is_built_in(task.pool))
        failed = {"status": TaskStatus.FAILED, "reasons": reasons}
        end_fields = retry_fields(error, task.pool) if error.retryable else {**failed}
    except OSError as error:  # for example a full disk
        end_fields = {
            "status": TaskStatus.FAILED,
            "reasons": MachineFault.from_os_error(error).reasons,
        }
    # The store may be the real cause of a failure, whichever error came out. Then ask for a retry.
    if end_fields.get("status") is TaskStatus.FAILED and refusals:
        end_fields |= retry_fields(refusals[-1], task.pool)
    elif end_fields.get("status") is TaskStatus.FAILED and store_faults & _STORE_AWAY:
        end_fields["status"] = TaskStatus.RETRY
        end_fields["waits_for"] = next(
            (AWAY[fault] for fault in AWAY if fault in store_faults), None
        )
    return make_end(task, worker, **end_fields)
