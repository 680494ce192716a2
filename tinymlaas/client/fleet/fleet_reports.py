"""Takes the report of a device that has its own transport, and says what the device is to do.

Such a device does not speak LwM2M; a gateway hands in its signed reports. A report's *stamp* tells
which of two reports is the later. The *order* is the answer that the device server has left for the
device, such as to fetch an image or to roll back.
"""

from __future__ import annotations

from tinymlaas.client.fleet import fleet_keys
from tinymlaas.contract.errors import Rejection, VerificationError
from tinymlaas.contract.fleets.device_report import (
    ON_TRIAL,
    TESTING,
    Action,
    DeviceReport,
    LastReport,
    ReportAnswer,
    decode_report,
    decode_trusted_keys,
)
from tinymlaas.contract.fleets.devices import MODULE_FAULTS, Fault
from tinymlaas.module.signing import key_list
from tinymlaas.storage.fleet_store import FleetStore

_MODULE_FAULT_CODES = {code for code, fault in enumerate(Fault) if fault in MODULE_FAULTS}


def answer_report(store: FleetStore, data: bytes) -> ReportAnswer:
    """Check a report, leave it for the device server, and answer it; see `Fleet.report`."""
    report = decode_report(data)
    name = report.name
    entry = store.enrolled.get(store.enrolled.current(), [name]).get(name)
    key = entry.enrolled.key if entry and entry.enrolled else ""
    if not report.is_signed_by(key):
        raise VerificationError(
            f"the report is not signed with the key of {name}: give its firmware the key that "
            "'tinymlaas devices add' prints"
        )
    report_stamp = LastReport.of(report, key)
    # In this order: the server deletes a report only after it has listed the report's number.
    waiting = store.waiting_reports(name)
    status = store.listed.get(store.listed.current(), [name]).get(name)
    if status and entry and status.seen < entry.removed:
        status = None
    stored_stamps = [
        *waiting.values(),
        *([status.last_report] if status and status.last_report else []),
    ]
    if any(
        stamp != report_stamp and not stamp.is_older_than(report_stamp) for stamp in stored_stamps
    ):
        raise Rejection(
            f"{name} has sent a later report, so this one is ignored. If its flash was erased, "
            "give it a new key with 'tinymlaas devices add NAME --key HEX'"
        )
    if report_stamp not in stored_stamps:
        store.add_report(name, report_stamp, data)
        store.delete_reports(waiting)  # which bounds them while no server runs
    return _choose_answer(store, report, status.order if status else None)


def _choose_answer(
    store: FleetStore, report: DeviceReport, order: ReportAnswer | None
) -> ReportAnswer:
    """Return the next step. The server's `order` is older than the report, and may be done."""
    state = report.state
    nothing = ReportAnswer(device=report.name)
    # It has a new module that it has not yet tested, so it is told nothing until that is over.
    if state.phase == TESTING:
        return nothing
    if order and order.action is Action.BACK and order.version == state.version:
        return order
    keys = decode_trusted_keys(report.keys)
    lists = fleet_keys.parse_key_lists(store.key_lists()) if keys and keys.root else []
    if (due := key_list.next_accepted_list(keys, lists)) is not None:
        return ReportAnswer(device=report.name, action=Action.KEYS, key_list=due.data.hex())
    # The version that the device has given up as faulty, or 0. It is not sent again.
    failed = state.fault_version if state.fault in _MODULE_FAULT_CODES else 0
    if not order or order.action is not Action.FETCH or order.version in (state.version, failed):
        return nothing
    if state.phase == ON_TRIAL and state.has_former:  # the image would overwrite the good module
        return ReportAnswer(device=report.name, action=Action.BACK, version=state.version)
    resume_offset = report.received if report.received_version == order.version else 0
    return order.model_copy(update={"offset": resume_offset})
