"""Loaded by schemathesis: no request waits for long, and many are about what exists."""

import itertools
import os
from pathlib import Path

import schemathesis

_turns = itertools.count()
_webhooks = []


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
    if case.operation.path == "/v1/webhooks" and isinstance(case.body, dict) and next(_turns) % 3:
        case.body["url"] = f"{os.environ['RECEIVER']}/hook"
    if case.operation.path == "/v1/webhooks/{id}" and _webhooks and next(_turns) % 3:
        case.path_parameters["id"] = _webhooks.pop()
    if case.operation.path.startswith("/v1/webhooks/{id}/") and _webhooks and next(_turns) % 3:
        case.path_parameters["id"] = _webhooks[-1]


@schemathesis.hook
def after_call(context, case, response):
    if case.operation.path == "/v1/webhooks" and response.status_code == 201:
        _webhooks.append(response.json()["id"])
        Path("webhook-made").touch()
