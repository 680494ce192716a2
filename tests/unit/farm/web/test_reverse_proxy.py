"""The pages and the API below a path prefix, and beside other applications' cookies."""

from __future__ import annotations

import random
import re
from contextlib import closing
from http.client import HTTPConnection
from unittest.mock import Mock

import pytest
from openapi_spec_validator import OpenAPIV31SpecValidator
from requests import Response, Session

from tests.support.web.api.served_api import ACME, MODEL
from tests.support.web.status.facts import TOKEN, Farm, record
from tinymlaas.contract.errors import UsageError
from tinymlaas.farm.http_server import serve
from tinymlaas.farm.web.api import tokens
from tinymlaas.farm.web.api.application import Api
from tinymlaas.farm.web.app.files import ROUTES
from tinymlaas.farm.web.status import access
from tinymlaas.farm.web.status.application import Health, Pages
from tinymlaas.farm.web.status.reverse_proxy import parse_prefix

PREFIX = "/tools/tiny.ml"


def served(prefix: str, rules: access.AccessSettings | None = None) -> str:
    farm, well = Farm(rules), Health(True, "well")
    farm.keep(record("job-9"))
    api = Api(tokens.from_environment({tokens.TOKENS_VARIABLE: f"acme={ACME}"}), Mock())
    client = Mock(tenant="acme", submit=Mock(return_value=Mock(id="a")))
    api.open(lambda _: client, Mock(), Mock())
    own = (lambda _: ("text/plain", b""), lambda: well, lambda: well)
    pages = Pages(*own, farm.site, api=api, app=ROUTES, prefix=prefix)
    return serve(pages, "127.0.0.1", 0)


@pytest.fixture(scope="module")
def urls() -> dict[str, str]:
    return {prefix: served(prefix) for prefix in ("", PREFIX)}


class Proxy(Session):
    """Sends what a proxy at `PREFIX` would, given the paths that a browser asks for."""

    def __init__(self, url: str, kept: str) -> None:
        super().__init__()
        self.url, self.kept, self.trust_env = url, kept, False

    def ask(self, path: str, method: str = "GET", **how: object) -> Response:
        assert f"{path}/".startswith(f"{PREFIX}/"), f"{path} leaves the prefix"
        url = self.url + self.kept + path.removeprefix(PREFIX)
        return self.request(method, url, allow_redirects=False, **how)


@pytest.fixture(params=["keeps the prefix", "removes it", "removes and names it"])
def proxy(request: pytest.FixtureRequest, urls: dict[str, str]) -> Proxy:
    if "names" not in request.param:
        return Proxy(urls[PREFIX], PREFIX if "keeps" in request.param else "")
    found = Proxy(urls[""], "")
    found.headers["X-Forwarded-Prefix"] = f"{PREFIX}/"
    return found


def test_every_link_and_redirect_stays_below_the_prefix(proxy: Proxy) -> None:
    login = proxy.ask(f"{PREFIX}/tenants/acme", headers={"Accept": "text/html"}).headers["Location"]
    assert login == f"{PREFIX}/login?next=/tenants/acme"
    assert f'action="{PREFIX}/login"' in proxy.ask(login).text
    form = {"token": TOKEN, "next": "/tenants/acme"}
    entered = proxy.ask(f"{PREFIX}/login", "POST", data=form)
    assert entered.headers["Location"] == f"{PREFIX}/tenants/acme"
    proxy.headers["Cookie"], _, attributes = entered.headers["Set-Cookie"].partition(";")
    assert f" Path={PREFIX};" in attributes

    first = ("", "/app", "/nothing", "/jobs?tenant=acme&job=job-9")
    found = [PREFIX + each for each in first]
    for path in found:
        answer = proxy.ask(path)
        links = re.findall(r"""=["'](/[^"']*)""", answer.text) if "<html" in answer.text else []
        found += {*links, answer.headers.get("Location", path)} - set(found)
    reached = ("/app/", "/fleets", "/static/live.js", "/logout", "/jobs/acme/job-9/module.zip")
    assert {PREFIX + each for each in reached} < set(found)

    left = proxy.ask(f"{PREFIX}/logout", "POST")
    assert left.headers["Location"] == f"{PREFIX}/login"
    assert f"Max-Age=0; Path={PREFIX};" in left.headers["Set-Cookie"]


def test_the_api_names_the_prefix_in_locations_and_its_document(proxy: Proxy) -> None:
    proxy.headers["Authorization"] = f"Bearer {ACME}"
    sent = proxy.ask(f"{PREFIX}/v1/jobs", "POST", files=MODEL)
    assert (sent.status_code, sent.headers["Location"]) == (202, f"{PREFIX}/v1/jobs/a")
    assert proxy.ask(f"{PREFIX}/v1/openapi.json").json()["servers"] == [{"url": PREFIX}]


@pytest.mark.slow
def test_the_document_with_a_prefix_is_valid_openapi(urls: dict[str, str]) -> None:
    document = Proxy(urls[PREFIX], PREFIX).ask(f"{PREFIX}/v1/openapi.json").json()
    OpenAPIV31SpecValidator(document).validate()


@pytest.mark.parametrize("path", ["/metrics", "/healthz", "/readyz"])
def test_metrics_and_probes_are_only_at_the_root(urls: dict[str, str], path: str) -> None:
    assert Proxy(urls[PREFIX], "").ask(PREFIX + path).status_code == 200
    assert Proxy(urls[PREFIX], PREFIX).ask(PREFIX + path).status_code == 401


@pytest.mark.parametrize(
    ("text", "prefix"),
    [("/", ""), ("ml", "/ml"), (" /ML/a_b/\n", "/ML/a_b"), ("/app/ml", "/app/ml"), ("/v", "/v")],
)
def test_a_prefix_may_be_written_with_or_without_slashes(text: str, prefix: str) -> None:
    assert parse_prefix(text) == prefix


@pytest.mark.parametrize(
    "text",
    ["https://a.example/ml", "//a.example", "/\\a", "/a/../b", '/a"b', "/a;b", "/a b", "/a?b",
     "/ü", "/" + "a" * 200, "/app", "/v1", "/jobs/ml"],
)  # fmt: skip
def test_a_bad_prefix_is_refused_as_a_setting_and_ignored_as_a_header(
    urls: dict[str, str], text: str
) -> None:
    with pytest.raises(UsageError, match="TINYMLAAS_HTTP_PREFIX"):
        parse_prefix(text)
    answer = Proxy(urls[""], "").ask(f"{PREFIX}/app", headers={"X-Forwarded-Prefix": text})
    assert answer.headers["Location"] == "/app/"


def test_a_header_changes_neither_the_setting_nor_the_pages_of_others(urls: dict[str, str]) -> None:
    signed_in = {"Authorization": f"Bearer {TOKEN}"}
    for prefix, url in urls.items():
        page = f"{PREFIX}/jobs/acme/job-9"
        named = Proxy(url, "").ask(page, headers=signed_in | {"X-Forwarded-Prefix": "/other"})
        assert f'href="{prefix or "/other"}/fleets"' in named.text
        assert f'href="{prefix}/fleets"' in Proxy(url, "").ask(page, headers=signed_in).text


@pytest.mark.parametrize("prefix", ["", "/app/ml"])
def test_a_header_cannot_move_a_page_to_a_path_with_other_rules(prefix: str) -> None:
    """A proxy may let all of its users open /app/, and only operators the status page."""
    trusted = {access.HEADER_VARIABLE: "X-User", "TINYMLAAS_STATUS_PROXY_FROM": "127.0.0.1"}
    url = served(prefix, access.from_environment(trusted))
    page = f"{PREFIX}/jobs/acme/job-9"
    headers = {"X-User": "ann", "X-Forwarded-Prefix": "/app/ml"}
    assert Proxy(url, "").ask(page, headers=headers).status_code == 200
    moved = Proxy(url, "/app/ml").ask(page, headers=headers)
    assert moved.status_code == (200 if prefix else 403)
    assert ("set TINYMLAAS_HTTP_PREFIX" in moved.text) == (not prefix)


def test_the_cookie_is_secure_behind_a_chain_of_proxies(urls: dict[str, str]) -> None:
    how = {"data": {"token": TOKEN}, "headers": {"X-Forwarded-Proto": "HTTPS, http"}}
    answer = Proxy(urls[""], "").ask(f"{PREFIX}/login", "POST", **how)
    assert answer.headers["Set-Cookie"].endswith("; Secure")


@pytest.mark.parametrize("seed", range(12))
def test_a_session_is_found_among_any_other_cookies(urls: dict[str, str], seed: int) -> None:
    entered = Proxy(urls[""], "").ask(f"{PREFIX}/login", "POST", data={"token": TOKEN})
    ours = entered.headers["Set-Cookie"].partition(";")[0]
    others = [
        *(f"sso_{part}={'x' * 4000}" for part in range(15)),
        *('a="unclosed', 'b={"c": [1, 2]}', "nameless", "=", "d=\xe4\xff", "e=%zz\\", "$Path=/"),
        *(f"tinymlaas_status=99999999999.{'0' * 64}", "tinymlaas_status=", f"other_{ours}"),
    ]

    def status(cookies: list[str]) -> int:
        chance = random.Random(seed)
        chance.shuffle(cookies)
        with closing(HTTPConnection(urls[""].removeprefix("http://"), timeout=60)) as connection:
            connection.putrequest("GET", "/")
            for part in range(count := 1 + seed % 3):
                connection.putheader(
                    "Cookie", ("; ", ";", ", ")[seed // 4].join(cookies[part::count])
                )
            connection.endheaders()
            return connection.getresponse().status

    assert (status([*others, ours]), status(others)) == (200, 401)
