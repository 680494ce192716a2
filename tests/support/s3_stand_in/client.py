"""Calls an `S3Server` as boto3's client would, without HTTP, XML or signatures."""

from __future__ import annotations

import io
from collections.abc import Iterator
from functools import partial
from types import SimpleNamespace
from typing import Any

from botocore.exceptions import ClientError
from botocore.response import StreamingBody

from tests.support.s3_stand_in.server import (
    OPERATIONS,
    OPERATOR,
    Answer,
    S3Error,
    S3Request,
    S3Server,
)

Response = Answer | S3Error


class DirectClient:
    """Has the methods of boto3's S3 client that `S3Store` calls."""

    meta = SimpleNamespace(
        region_name="us-east-1",
        endpoint_url="http://store.invalid",
        events=SimpleNamespace(register=lambda *_: None),  # they concern only HTTP
    )

    def __init__(self, server: S3Server, user: str = OPERATOR) -> None:
        self.server = server
        self.user = user

    def __getattr__(self, operation: str) -> Any:
        if operation not in OPERATIONS:
            raise AttributeError(operation)
        return partial(self._call, operation)

    def get_paginator(self, operation: str) -> SimpleNamespace:
        def paginate(**parameters: Any) -> Iterator[Answer]:
            while True:
                page = self._call(operation, **parameters)
                yield page
                if not page["IsTruncated"]:
                    return
                parameters["ContinuationToken"] = page["NextContinuationToken"]

        return SimpleNamespace(paginate=paginate)

    def exchange(self, request: S3Request) -> tuple[Response, int]:
        """Return the server's response, and how often the request had to be repeated for it."""
        try:
            return self.server.handle(request), 0
        except S3Error as error:
            return error, 0

    def _call(self, operation: str, **parameters: Any) -> Answer:
        if hasattr(parameters.get("Body"), "read"):
            parameters["Body"] = parameters["Body"].read()
        response, retries = self.exchange(S3Request(self.user, operation, parameters))
        metadata = {
            "HTTPStatusCode": response.status if isinstance(response, S3Error) else 200,
            "HTTPHeaders": {"server": self.server.dialect.server_header},
            "RetryAttempts": retries,
        }
        if isinstance(response, S3Error):
            error = {"Code": response.code, "Message": response.message}
            if operation.startswith("head_"):  # the answer to a HEAD has no body
                error = {"Code": str(response.status), "Message": ""}
            name = operation.title().replace("_", "")
            raise ClientError({"Error": error, "ResponseMetadata": metadata}, name)
        if "Body" in response:
            response["Body"] = StreamingBody(io.BytesIO(response["Body"]), len(response["Body"]))
        return response | {"ResponseMetadata": metadata}
