"""Serves an `S3Server` over HTTP, with paths that begin with the bucket."""

from __future__ import annotations

import contextlib
import http.server
import re
import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from email.utils import format_datetime
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlsplit
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from tests.support.s3_stand_in.server import Answer, S3Error, S3Request, S3Server

# By method, whether the path has a key, and the query parameter that names the operation.
_OPERATIONS = {
    ("HEAD", False, ""): "head_bucket",
    ("PUT", False, ""): "create_bucket",
    ("DELETE", False, ""): "delete_bucket",
    ("GET", False, "list-type"): "list_objects_v2",
    ("GET", False, "versions"): "list_object_versions",
    ("GET", False, "uploads"): "list_multipart_uploads",
    ("POST", False, "delete"): "delete_objects",
    ("HEAD", True, ""): "head_object",
    ("GET", True, ""): "get_object",
    ("PUT", True, ""): "put_object",
    ("DELETE", True, ""): "delete_object",
    ("POST", True, "uploads"): "create_multipart_upload",
    ("PUT", True, "uploadId"): "upload_part",
    ("POST", True, "uploadId"): "complete_multipart_upload",
    ("DELETE", True, "uploadId"): "abort_multipart_upload",
}
_SELECTORS = {selector for _, _, selector in _OPERATIONS}
_QUERY_PARAMETERS = {
    "prefix": "Prefix",
    "start-after": "StartAfter",
    "continuation-token": "ContinuationToken",
    "max-keys": "MaxKeys",
    "uploadId": "UploadId",
    "partNumber": "PartNumber",
}
_HEADER_PARAMETERS = {"if-match": "IfMatch", "if-none-match": "IfNoneMatch", "range": "Range"}
_ELEMENT_OF_LIST = {"Versions": "Version", "Uploads": "Upload", "Errors": "Error"}
_METADATA = "x-amz-meta-"


@contextlib.contextmanager
def serve_s3(server: S3Server) -> Iterator[str]:
    """Yield the URL at which `server` listens."""
    with _Listener(("127.0.0.1", 0), _Handler) as listener:
        listener.s3 = server
        threading.Thread(target=listener.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{listener.server_port}"
        finally:
            listener.shutdown()


class _Listener(http.server.ThreadingHTTPServer):
    request_queue_size = 128
    s3: S3Server


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Listener

    def do_GET(self) -> None:
        try:
            request = self._read_request()
            self._send_answer(request.operation, self.server.s3.handle(request))
        except S3Error as error:
            document = _to_xml("Error", {"Code": error.code, "Message": error.message})
            self._send(error.status, {"Content-Type": "application/xml"}, document.encode())

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET

    def _read_request(self) -> S3Request:
        began = datetime.now(UTC)
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        url = urlsplit(self.path)
        bucket, _, key = unquote(url.path).removeprefix("/").partition("/")
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        selector = next((name for name in query if name in _SELECTORS), "")
        operation = _OPERATIONS.get((self.command, bool(key), selector))
        if operation is None or (query and not selector):
            raise S3Error(501, "NotImplemented")
        headers = {name.lower(): value for name, value in self.headers.items()}
        parameters: dict[str, Any] = {"Bucket": bucket, "Body": body}
        if key:
            parameters["Key"] = key
        for names, values in ((_QUERY_PARAMETERS, query), (_HEADER_PARAMETERS, headers)):
            parameters |= {names[name]: values[name] for name in names.keys() & values}
        parameters["Metadata"] = {
            name.removeprefix(_METADATA): value
            for name, value in headers.items()
            if name.startswith(_METADATA)
        }
        if operation == "delete_objects":
            parameters["Delete"] = {"Objects": _read_entries(body, "Object")}
        elif operation == "complete_multipart_upload":
            parameters["MultipartUpload"] = {"Parts": _read_entries(body, "Part")}
        user = re.search(r"Credential=([^/]+)/", headers.get("authorization", ""))
        return S3Request(user[1] if user else "", operation, parameters, began)

    def _send_answer(self, operation: str, answer: Answer) -> None:
        if self.command == "POST" or operation.startswith("list_"):
            if operation in ("list_objects_v2", "list_object_versions"):  # boto3 asks for this
                for entry in answer.get("Contents", answer.get("Versions", ())):
                    entry["Key"] = quote(entry["Key"])
                answer["EncodingType"] = "url"
            self._send(200, {}, _to_xml("Result", answer).encode())
            return
        headers = {_METADATA + name: value for name, value in answer.get("Metadata", {}).items()}
        if "ETag" in answer:
            headers["ETag"] = answer["ETag"]
        if "LastModified" in answer:
            headers["Last-Modified"] = format_datetime(answer["LastModified"], usegmt=True)
            headers["Content-Length"] = str(answer["ContentLength"])
        self._send(204 if self.command == "DELETE" else 200, headers, answer.get("Body", b""))

    def _send(self, status: int, headers: dict[str, str], body: bytes) -> None:
        self.send_response_only(status)
        if server_header := self.server.s3.dialect.server_header:
            self.send_header("Server", server_header)
        for name, value in ({"Content-Length": str(len(body))} | headers).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)


def _read_entries(document: bytes, name: str) -> list[dict[str, str]]:
    entries = ElementTree.fromstring(document).iterfind(f"{{*}}{name}")
    return [{field.tag.rpartition("}")[2]: field.text or "" for field in e} for e in entries]


def _to_xml(name: str, value: object) -> str:
    if isinstance(value, list):
        return "".join(_to_xml(_ELEMENT_OF_LIST.get(name, name), entry) for entry in value)
    if isinstance(value, dict):
        text = "".join(_to_xml(*field) for field in value.items())
    elif isinstance(value, datetime):
        text = value.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    elif isinstance(value, bool):
        text = str(value).lower()
    else:
        text = escape(str(value))
    return f"<{name}>{text}</{name}>"
