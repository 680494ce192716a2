"""Answers requests for the status page's paths; it never changes the farm."""

from __future__ import annotations

import hashlib
import re
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from threading import Lock
from time import monotonic
from typing import Any

from starlette.datastructures import QueryParams
from starlette.requests import Request

from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.job.client_messages import JobChanged, JobEnded
from tinymlaas.contract.job.queue_messages import QueueStatusReply
from tinymlaas.contract.patterns import JOB_ID, TENANT
from tinymlaas.reports.templating import STYLE_SHEET, Templates, format_iso_time
from tinymlaas.storage.port import StoreUnavailable
from tinymlaas.system.recent_values import RecentValues
from tinymlaas.web.status import access, views
from tinymlaas.web.status.http import FORM, HTML, Busy, HttpResponse, redirect_to, text_answer
from tinymlaas.web.status.records import Download, Records
from tinymlaas.web.status.reverse_proxy import PREFIX, PREFIX_VARIABLE, REROUTED, prefix_links
from tinymlaas.web.status.status_client import Snapshot, StatusClient

_FOLDER = Path(__file__).parent
STATIC = {"style.css": "text/css", "live.js": "text/javascript", "icon.svg": "image/svg+xml"}
_PAGE = re.compile(rf"/|/fleets|/(tenants|fleets)/{TENANT}|/jobs/{TENANT}/{JOB_ID}(/report\.html)?")
_PAGE_BYTES = 4 << 20  # the size of the cache of rendered pages
# Pages refresh themselves by polling. Above this total rate, they are told to poll less often.
_CALM_POLLS_A_SECOND = 3
_FASTEST_SECONDS = 2
_SLOWEST_SECONDS = 30
_WINDOW_SECONDS = 10.0
_MAX_RECENT_VISITS = 4096

Facts = dict[str, Any]


class StatusSite:
    """The status page; `answer` may be called by many threads."""

    def __init__(
        self, guard: access.VisitorGuard, name: str, reads: Callable[[], Records | None]
    ) -> None:
        """Show pages to visitors that `guard` lets in; `name` is this process's.

        There is nothing to show without `reads`, and until `set_status_client` is called.
        """
        self._guard = guard
        self._name = name
        self._records = reads
        self._status_client: StatusClient | None = None
        self._templates = Templates(_FOLDER / "templates")
        self._static = {name: _static_path(name).read_bytes() for name in STATIC}
        self._lock = Lock()
        # Rendered pages, by path, ETag and the time of the data that they show.
        self._pages = RecentValues[tuple[str, str, str], bytes](_PAGE_BYTES)
        self._poll_times: deque[float] = deque(maxlen=_MAX_RECENT_VISITS)

    def set_status_client(self, asking: StatusClient) -> None:
        """Use `asking` to query the scheduler from now on."""
        self._status_client = asking

    def answer(self, request: Request) -> HttpResponse:
        """Return the answer to `request`, with the headers of every page."""
        try:
            response = self._route_request(request)
            if response.kind == HTML and isinstance(response.body, bytes):
                response = replace(response, body=prefix_links(response.body, request[PREFIX]))
            return response.with_security_headers()
        except Busy:
            busy = text_answer(
                HTTPStatus.SERVICE_UNAVAILABLE,
                "too many open status pages: try again in a moment",
                Retry_After="2",
            )
            return busy.with_security_headers()
        except StoreUnavailable as error:
            return text_answer(
                HTTPStatus.SERVICE_UNAVAILABLE, str(error), Retry_After="10"
            ).with_security_headers()
        except StoreError as error:
            return text_answer(HTTPStatus.BAD_GATEWAY, str(error)).with_security_headers()

    def _route_request(self, request: Request) -> HttpResponse:
        path = request["path"]
        if request.method == "POST" and path in {"/login", "/logout"}:
            return self._handle_login_or_logout(request)
        if request.method not in {"GET", "HEAD"}:
            return text_answer(
                HTTPStatus.METHOD_NOT_ALLOWED, "the status page is read-only", Allow="GET, HEAD"
            )
        if path.startswith("/static/"):
            return self._serve_static_file(request, path.removeprefix("/static/"))
        visitor = self._guard.authenticate(request)
        if path == "/login":
            next_path = _safe_redirect_path(request.query_params.get("next", ""))
            return redirect_to(next_path) if visitor else self._login_page(next_path)
        if visitor is None:
            return self._unauthenticated_response(request)
        return self._route_page(request, visitor)

    # Access

    def _unauthenticated_response(self, request: Request) -> HttpResponse:
        if not self._guard.has_token:
            line = "sign in at the proxy: this page needs the header that the proxy sets"
            if request[REROUTED]:
                line = f"set {PREFIX_VARIABLE}, or let the proxy remove the prefix from the path"
            return text_answer(HTTPStatus.FORBIDDEN, line)
        if "text/html" in request.headers.get("accept", ""):
            path = request["path"]
            return redirect_to(f"/login?next={path}" if _PAGE.fullmatch(path) else "/login")
        line = "the status page's token is needed: Authorization: Bearer …"
        return text_answer(
            HTTPStatus.UNAUTHORIZED, line, WWW_Authenticate='Bearer realm="tinymlaas"'
        )

    def _handle_login_or_logout(self, request: Request) -> HttpResponse:
        if request.headers.get("sec-fetch-site") in {"cross-site", "same-site"}:
            return text_answer(HTTPStatus.FORBIDDEN, "this form was sent from another site")
        return self._sign_in(request) if request["path"] == "/login" else self._sign_out(request)

    def _login_page(self, next_path: str, *, wrong: bool = False) -> HttpResponse:
        if not self._guard.has_token:
            return redirect_to("/")
        status = HTTPStatus.FORBIDDEN if wrong else HTTPStatus.OK
        return HttpResponse(
            status, HTML, self._render("login.html", None, next=next_path, wrong=wrong)
        )

    def _sign_in(self, request: Request) -> HttpResponse:
        form = QueryParams(request[FORM])
        next_path = _safe_redirect_path(form.get("next", ""))
        if not self._guard.is_valid_token(form.get("token", "").strip()):
            return self._login_page(next_path, wrong=True)
        return redirect_to(next_path, Set_Cookie=self._guard.make_session_cookie(request))

    def _sign_out(self, request: Request) -> HttpResponse:
        return redirect_to("/login", Set_Cookie=self._guard.make_logout_cookie(request))

    # Pages

    def _route_page(self, request: Request, visitor: access.Visitor) -> HttpResponse:
        path = request["path"]
        if match := re.fullmatch(rf"/fleets(?:/({TENANT}))?", path):
            return self._fleet_page(request, visitor, match[1])
        if match := re.fullmatch(rf"/|/tenants/({TENANT})", path):
            return self._farm_page(request, visitor, match[1])
        if path == "/jobs":
            return self._handle_search(request, visitor)
        if match := re.fullmatch(rf"/jobs/({TENANT})/({JOB_ID})(/[a-z.]+)?", path):
            if match[3] is None:
                return self._job_page(request, visitor, match[1], match[2])
            return self._download(match[1], match[2], match[3])
        return self._not_found_page(visitor, "There is no such page")

    def _farm_page(
        self, request: Request, visitor: access.Visitor, tenant: str | None
    ) -> HttpResponse:
        if self._status_client is None:
            return self._starting_up_page(visitor)
        snapshot = self._status_client.overview(tenant)
        facts: Facts = {"tenant": tenant, "view": None, "notice": _stale_notice(snapshot)}
        scheduler_name = ""
        if isinstance(snapshot.event, QueueStatusReply):
            facts |= views.overview_values(snapshot.event.data)
            scheduler_name = snapshot.event.data.scheduler
        return self._polled_page(
            "farm.html", request, visitor, snapshot, seen_by=scheduler_name, **facts
        )

    def _fleet_page(
        self, request: Request, visitor: access.Visitor, tenant: str | None
    ) -> HttpResponse:
        records = self._records()
        if records is None:
            return self._starting_up_page(visitor)
        snapshot, facts = (
            records.fleets.tenant_fleet(tenant) if tenant else records.fleets.tenants()
        )
        frame = {"tenant": tenant, "notice": None, "seen_by": "the store"}
        template = "fleet.html" if tenant else "fleets.html"
        return self._polled_page(template, request, visitor, snapshot, **frame, **facts)

    def _job_page(
        self, request: Request, visitor: access.Visitor, tenant: str, job_id: str
    ) -> HttpResponse:
        records = self._records()
        if self._status_client is None or records is None:
            return self._starting_up_page(visitor)
        facts: Facts = {"tenant": tenant, "job_id": job_id, "notice": None}
        if (record := records.cached_record(tenant, job_id)) is not None:
            return self._finished_job_page(request, visitor, record, records, facts)
        snapshot = self._status_client.job_status(tenant, job_id)
        event = snapshot.event if isinstance(snapshot.event, JobChanged) else None
        unfinished = event is not None and event.data.state is not None
        if not unfinished or snapshot.stale:
            record = records.read_end(tenant, job_id)
            if record is not None:
                return self._finished_job_page(request, visitor, record, records, facts)
        if event is None or not unfinished:
            if snapshot.stale:
                return self._error(
                    visitor,
                    HTTPStatus.SERVICE_UNAVAILABLE,
                    "No scheduler is answering",
                    _no_scheduler_message(snapshot),
                )
            reason = (
                f"Tenant {tenant} has no job {job_id}: it is still waiting in RabbitMQ for a "
                "scheduler, its record has expired, or the id is wrong."
            )
            return self._error(visitor, HTTPStatus.NOT_FOUND, "No such job", reason, again=True)
        facts |= views.unfinished_job_values(event) | {"notice": _stale_notice(snapshot)}
        return self._polled_page("job.html", request, visitor, snapshot, **facts)

    def _finished_job_page(
        self,
        request: Request,
        visitor: access.Visitor,
        record: JobEnded,
        records: Records,
        facts: Facts,
    ) -> HttpResponse:
        """Return the page of a job that will not change any more: browsers do not poll it."""

        def render(tag: str) -> bytes:
            job_values = views.finished_job_values(record, records.read_log_tail(record.data))
            return self._render("job.html", visitor, path=request["path"], **facts, **job_values)

        tag = _make_etag(f"{visitor} {record.id} {record.time}".encode())
        return self._serve_cached(
            request, {"ETag": tag, "X-Poll": "0"}, (request["path"], tag, ""), render
        )

    def _polled_page(
        self,
        template: str,
        request: Request,
        visitor: access.Visitor,
        snapshot: Snapshot,
        **facts: Any,
    ) -> HttpResponse:
        """Return a page that browsers poll, or 304 if it has not changed."""
        poll = self._poll_seconds()
        tag = _make_etag(f"{visitor} {snapshot.mark} {facts['notice']}".encode())

        def render(tag: str) -> bytes:
            frame = {"path": request["path"], "seen": snapshot, "poll": poll, "tag": tag}
            return self._render(template, visitor, **frame, **facts)

        headers = {"ETag": tag, "X-Poll": str(poll), "X-Seen": format_iso_time(snapshot.at)}
        return self._serve_cached(
            request, headers, (request["path"], tag, format_iso_time(snapshot.at)), render
        )

    def _serve_cached(
        self,
        request: Request,
        headers: dict[str, str],
        key: tuple[str, str, str],
        render: Callable[[str], bytes],
    ) -> HttpResponse:
        """Answer 304 if the browser has the page, else serve it from the cache or render it."""
        tag = headers["ETag"]
        if request.headers.get("if-none-match") == tag:
            return HttpResponse(HTTPStatus.NOT_MODIFIED, HTML, b"", headers)
        body = self._pages.get(key)
        if body is None:
            body = render(tag)
            self._pages.put(key, body, len(body))
        return HttpResponse(HTTPStatus.OK, HTML, body, headers)

    def _poll_seconds(self) -> int:
        """Return the polling interval in seconds.

        It grows with the open pages: a hundred poll every 8 s, a thousand every 26 s.
        """
        now = monotonic()
        with self._lock:
            self._poll_times.append(now)
            while self._poll_times[0] < now - _WINDOW_SECONDS:
                self._poll_times.popleft()
            rate = len(self._poll_times) / _WINDOW_SECONDS
        interval = round(_FASTEST_SECONDS * rate / _CALM_POLLS_A_SECOND)
        return max(_FASTEST_SECONDS, min(_SLOWEST_SECONDS, interval))

    def _handle_search(self, request: Request, visitor: access.Visitor) -> HttpResponse:
        tenant = request.query_params.get("tenant", "").strip()
        job = request.query_params.get("job", "").strip()
        wrong = ""
        if not re.fullmatch(TENANT, tenant):
            wrong = (
                "A tenant's name has up to 32 of a-z, 0-9 and -, and starts with a letter or digit."
            )
        elif not re.fullmatch(JOB_ID, job):
            wrong = (
                "A job's id has up to 64 of A-Z, a-z, 0-9, _ and -, and starts with a letter or "
                "digit."
            )
        if wrong:
            return self._error(visitor, HTTPStatus.BAD_REQUEST, "Invalid name", wrong)
        return redirect_to(f"/jobs/{tenant}/{job}")

    def _download(self, tenant: str, job_id: str, file_path: str) -> HttpResponse:
        records = self._records()
        if records is None:
            return text_answer(
                HTTPStatus.SERVICE_UNAVAILABLE, "the store cannot be reached", Retry_After="5"
            )
        ended = records.read_end(tenant, job_id) if file_path == "/report.html" else None
        if ended is not None and (report := records.report_response(ended)) is not None:
            return report
        record = (
            records.read_end(tenant, job_id)
            if file_path in {"/module.zip", "/provenance"}
            else None
        )
        download: Download | None = None
        if record is not None:
            is_module = file_path == "/module.zip"
            download = (
                records.read_module(record.data)
                if is_module
                else records.read_provenance(record.data)
            )
        if download is None:
            return text_answer(HTTPStatus.NOT_FOUND, "the file does not exist, or has been deleted")
        headers = {"Content-Disposition": f'attachment; filename="{download.filename}"'}
        return HttpResponse(
            HTTPStatus.OK, "application/octet-stream", download.pieces, headers, download.length
        )

    def _serve_static_file(self, request: Request, name: str) -> HttpResponse:
        data = self._static.get(name)
        if data is None:
            return text_answer(HTTPStatus.NOT_FOUND, "there is no such file")
        headers = {"ETag": _make_etag(data), "Cache-Control": "no-cache"}
        if request.headers.get("if-none-match") == headers["ETag"]:
            return HttpResponse(HTTPStatus.NOT_MODIFIED, STATIC[name], b"", headers)
        return HttpResponse(HTTPStatus.OK, f"{STATIC[name]}; charset=utf-8", data, headers)

    # Error pages

    def _not_found_page(self, visitor: access.Visitor, title: str) -> HttpResponse:
        return self._error(
            visitor, HTTPStatus.NOT_FOUND, title, "Follow a link from the farm's page."
        )

    def _starting_up_page(self, visitor: access.Visitor) -> HttpResponse:
        reason = f"{self._name} is waiting for RabbitMQ and the store; reload the page in a moment."
        return self._error(visitor, HTTPStatus.SERVICE_UNAVAILABLE, "Not ready yet", reason)

    def _error(
        self,
        visitor: access.Visitor,
        status: HTTPStatus,
        title: str,
        reason: str,
        *,
        again: bool = False,
    ) -> HttpResponse:
        """Return an error page; it refreshes itself if the error is temporary, or with `again`."""
        is_temporary = status is HTTPStatus.SERVICE_UNAVAILABLE
        poll = _FASTEST_SECONDS if is_temporary or again else 0
        body = self._render("problem.html", visitor, title=title, reason=reason, poll=poll)
        retry = {"Retry-After": "5"} if is_temporary else {}
        return HttpResponse(status, HTML, body, retry)

    def _render(self, template: str, visitor: access.Visitor | None, **facts: Any) -> bytes:
        frame = {"path": "", "seen": None, "seen_by": "", "poll": 0, "tag": ""}
        template_values = frame | {"served_by": self._name, "visitor": visitor} | facts
        return self._templates.render_page(template, **template_values)


def _stale_notice(snapshot: Snapshot) -> str | None:
    return _no_scheduler_message(snapshot) if snapshot.stale else None


def _no_scheduler_message(snapshot: Snapshot) -> str:
    if snapshot.event is None:
        return (
            "No scheduler is answering: none is active, or RabbitMQ is unavailable. Unfinished "
            "jobs are safe in RabbitMQ, finished ones in the store."
        )
    return f"No scheduler has answered for {snapshot.age:.0f} s; this page may be out of date."


def _safe_redirect_path(path: str) -> str:
    """Return `path` if it is a page of ours, else the home page: no open redirect."""
    return path if _PAGE.fullmatch(path) else "/"


def _make_etag(data: bytes) -> str:
    return f'W/"{hashlib.sha256(data).hexdigest()[:32]}"'


def _static_path(name: str) -> Path:
    return STYLE_SHEET if name == STYLE_SHEET.name else _FOLDER / "static" / name
