"""Sends the order of an earlier job again, from its record or from a dead letter."""

from __future__ import annotations

from collections.abc import Callable

from tinymlaas.client.jobs.access import JobAccess
from tinymlaas.client.jobs.events import EventKey
from tinymlaas.contract.compiler_names import FORMER_POOLS, NATIVE, VENDORS, split_choice
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.job.client_messages import CompileRequested
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.contract.wire import MalformedMessage, loads, parse

Send = Callable[[CompileOrder], None]


def replay(access: JobAccess, key: EventKey, send: Send) -> None:
    """Resubmit, through `send`, the order of a finished job or of a dead-lettered request.

    A dead letter is removed once its order was sent.

    Raises:
        Rejection: the job goes on, its record holds no order, or its request is malformed.
        UnknownJob: there is neither record nor dead letter.
    """
    record = access.find_end_event(key)
    if record is not None:
        if record.data.order is None:
            raise Rejection(
                f"the record of job {key[1]} does not hold its request: submit the model again"
            )
        send(_order_for_resubmission(record.data.order, record.data.result))
        return

    def resend(letter: bytes, reason: str) -> None:
        try:
            order = parse(letter, CompileRequested).data
        except MalformedMessage as error:
            raise Rejection(
                f"the request of job {key[1]} was set aside as a dead letter ({reason}), and "
                f"cannot be replayed because it is malformed: {error}. Submit the job anew"
            ) from None
        send(_order_for_resubmission(order))

    if not access.connection.use_dead_letter(lambda letter: _belongs_to_job(letter, key), resend):
        status = access.status(key, access.patience)
        raise Rejection(
            f"job {key[1]} is {status.status}: only finished jobs can be replayed. Wait until it "
            "has ended"
        )


def _order_for_resubmission(
    order: CompileOrder, result: CompileResult | None = None
) -> CompileOrder:
    """Return a job's order without the deadline and reply queue of its first submission."""
    return with_current_compiler(order, result).model_copy(update={"deadline": None, "reply": None})


def with_current_compiler(order: CompileOrder, result: CompileResult | None) -> CompileOrder:
    """Return a stored `order`, with `NATIVE` in place of a vendor's name that stood for it.

    Up to 0.7.0, such a name also raced our compiler. It stays if the vendor's module won, or if the
    job ended before any candidate, so that nothing tells what it stood for.
    """
    name, kernels = split_choice(order.compiler)
    if name not in VENDORS:
        return order
    reports = result.candidates if result else ()
    if result and result.chosen is not None:
        reports = (reports[result.chosen],)
    builds = {(report.compiler, report.kernels) for report in reports}
    builds = builds or {(name, kernels or "")}
    if any(build[0] == NATIVE or build in FORMER_POOLS.items() for build in builds):
        return order.model_copy(update={"compiler": NATIVE})
    is_former_kernels = (name, kernels) in FORMER_POOLS.items()
    return order.model_copy(update={"compiler": name}) if is_former_kernels else order


def _belongs_to_job(letter: bytes, key: EventKey) -> bool:
    try:
        value = loads(letter)
    except MalformedMessage:
        return False
    if not isinstance(value, dict) or value.get("id") != key[1]:
        return False
    data = value.get("data")
    tenant = data.get("tenant") if isinstance(data, dict) else None
    return value.get("type") == CompileRequested.TYPE and tenant == key[0]
