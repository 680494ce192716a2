"""Serves the page's files below ``/app/``. They hold nothing of a tenant, so they need no token."""

from __future__ import annotations

from http import HTTPStatus
from pathlib import Path

from starlette.requests import Request
from starlette.responses import HTMLResponse, Response
from starlette.routing import Route

from tinymlaas.client.reports.templating import STYLE_SHEET
from tinymlaas.farm.web.app.form import render_page
from tinymlaas.farm.web.status.http import SECURE, redirect_to, text_answer
from tinymlaas.farm.web.status.reverse_proxy import PREFIX

PATH = "/app/"
_HERE = Path(__file__).parent
_SHARED = _HERE.with_name("status") / "static"
_CSS = "text/css; charset=utf-8"
_SCRIPT = "text/javascript; charset=utf-8"
_BYTES = "application/octet-stream"
_FILES = {
    "icon.svg": (_SHARED / "icon.svg", "image/svg+xml"),
    "style.css": (STYLE_SHEET, _CSS),
    "report.css": (STYLE_SHEET.with_name("report.css"), _CSS),
    "app.css": (_HERE / "app.css", _CSS),
    **{path.name: (path, _SCRIPT) for path in _HERE.glob("*.js")},
    # From examples/digits/ and scripts/page_example.py, which the installed package lacks.
    **{f"example/{path.name}": (path, _BYTES) for path in _HERE.glob("example/*")},
}
# A report is shown in a frame, which inherits this policy, and its style and picture are inline.
_POLICY = (
    "default-src 'none'; style-src 'self' 'unsafe-inline'; script-src 'self'; "
    "img-src 'self' data:; connect-src 'self'; form-action 'none'; base-uri 'none'; "
    "frame-ancestors 'none'"
)
_HEADERS = SECURE | {"Content-Security-Policy": _POLICY}


def _serve_page(request: Request) -> Response:
    return HTMLResponse(render_page(), headers=_HEADERS)


def _serve_file(request: Request) -> Response:
    if (static_file := _FILES.get(request.path_params["name"])) is None:
        line = f"there is no such file: the page is {request[PREFIX]}{PATH}"
        return text_answer(HTTPStatus.NOT_FOUND, line)
    path, media_type = static_file
    return Response(path.read_bytes(), headers=_HEADERS, media_type=media_type)


ROUTES = (
    Route(PATH.removesuffix("/"), lambda _: redirect_to(PATH)),
    Route(PATH, _serve_page),
    Route(PATH + "{name:path}", _serve_file),
)
