"""Serves the page's files below ``/app/``. They hold nothing of a tenant, so they need no token."""

from __future__ import annotations

from http import HTTPStatus
from pathlib import Path

from starlette.requests import Request

from tinymlaas.reports.templating import STYLE_SHEET
from tinymlaas.web.app.form import render_page
from tinymlaas.web.status.http import HTML, SECURE, HttpResponse, redirect_to, text_answer
from tinymlaas.web.status.reverse_proxy import PREFIX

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


def serve_app_file(request: Request) -> HttpResponse | None:
    """Serve a static file of the browser app, or return None if the path is not under /app/."""
    request_path = request["path"]
    if request.method not in ("GET", "HEAD") or not f"{request_path}/".startswith(PATH):
        return None
    if f"{request_path}/" == PATH:
        return redirect_to(PATH)
    headers = SECURE | {"Content-Security-Policy": _POLICY}
    if request_path == PATH:
        return HttpResponse(HTTPStatus.OK, HTML, render_page(), headers)
    if (static_file := _FILES.get(request_path.removeprefix(PATH))) is None:
        line = f"there is no such file: the page is {request[PREFIX]}{PATH}"
        return text_answer(HTTPStatus.NOT_FOUND, line)
    path, kind = static_file
    return HttpResponse(HTTPStatus.OK, kind, path.read_bytes(), headers)
