"""Makes bad requests for every route of the HTTP API, from its OpenAPI document and a seed.

Each request is sound but for one or two of its values, so that it gets past the first checks.
"""

from __future__ import annotations

import base64
import json
import random
import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote

from tests.support.http_api import SECONDS, Http

# None of them names a host, so no webhook is made.
_TEXTS = (
    *(
        "",
        " ",
        "-1",
        "0",
        "1e999",
        "nan",
        "9" * 30,
        "\0",
        "é温\u202e",
        "x" * 300,
        "..",
        "a,b",
        "a=b",
    ),
    *("{class}/*", "{", "[", "{}", '{"a": 1}', '["a", 1]', "%", "1%", "0k", "null", "0000-00-00"),
)
_VALUES = (*_TEXTS, None, True, -1, 1 << 70, 0.5, [], [None], [[]], {}, {"": {}}, {"content": "?"})


class Route(NamedTuple):
    """An operation, with the names of its parameters by their place, and those of its body."""

    method: str
    path: str
    places: dict[str, str]

    def __str__(self) -> str:
        return f"{self.method} {self.path}"


def list_routes(document: Mapping[str, Any]) -> Iterator[Route]:
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            places = {x["name"]: x["in"] for x in operation.get("parameters", ())}
            content = operation.get("requestBody", {}).get("content", {})
            if reference := content.get("application/json", {}).get("schema", {}).get("$ref"):
                schema = document["components"]["schemas"][reference.rpartition("/")[2]]
                places = dict.fromkeys(schema["properties"], "body") | places
            yield Route(method.upper(), path, places)


def find_server_errors(
    http: Http, route: Route, sound: Mapping[str, Any], seed: int, count: int
) -> list[str]:
    """Send `count` bad requests, and describe those that get a status from 500.

    `sound` has good values by their names; a file is a pair of its name and its bytes.
    """
    generator = random.Random(f"{seed} {route}")
    names = generator.sample(sorted(route.places), len(route.places))
    errors = []
    for number in range(count if names else 1):
        is_form = generator.random() < 0.6
        bad_names = {names[number % len(names)], generator.choice(names)} if names else set()
        if number % 3:
            bad_names = {names[number % len(names)]}
        bad = {name: generator.choice(_TEXTS if is_form else _VALUES) for name in sorted(bad_names)}
        values = {name: sound[name] for name in route.places if name in sound} | bad
        if (status := _send(http, route, values, is_form=is_form)) >= 500:
            errors.append(
                f"{status} for {route} with {bad}, {'as a form' if is_form else 'in JSON'}"
            )
    return errors


def _send(http: Http, route: Route, values: Mapping[str, Any], *, is_form: bool) -> int:
    def select(place: str) -> dict[str, Any]:
        return {name: value for name, value in values.items() if route.places[name] == place}

    path = re.sub(r"\{(\w+)\}", lambda x: quote(str(values.get(x[1], "x")), safe=""), route.path)
    query = {name: str(value) for name, value in select("query").items()}
    body = select("body")
    arguments: dict[str, Any] = {}
    if body and is_form:
        arguments["files"] = {n: x if isinstance(x, tuple) else (None, x) for n, x in body.items()}
    elif "body" in route.places.values():
        arguments["data"] = json.dumps({name: _to_json(value) for name, value in body.items()})
        arguments["headers"] = {"Content-Type": "application/json"}
    # The body of the answer is not read, since that of some routes never ends.
    with http.session.request(
        route.method, http.url + path, params=query, timeout=SECONDS, stream=True, **arguments
    ) as answer:
        return answer.status_code


def _to_json(value: Any) -> Any:
    if not isinstance(value, tuple):
        return value
    return {"filename": value[0], "content": base64.b64encode(value[1]).decode()}
