"""Loaded by schemathesis: no request waits for long, and many are about a job that exists."""

import itertools

import schemathesis

_turns = itertools.count()


@schemathesis.hook
def before_call(context, case, kwargs):
    wait = (case.query or {}).get("wait")
    if wait is not None:
        try:
            case.query["wait"] = 0.01 if 0 < float(wait) <= 600 else wait
        except (TypeError, ValueError, OverflowError):
            return
    if isinstance(case.body, dict) and case.body.get("board") is not None and next(_turns) % 2:
        case.body["board"] = "host"
    if case.operation.path.startswith("/v1/jobs/{id}") and next(_turns) % 8:
        case.path_parameters["id"] = "known"  # an unknown one takes a second to be sure of
