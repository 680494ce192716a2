"""A real farm behind the nginx of docs/farm/network.md: TLS, a path prefix and default limits."""

from __future__ import annotations

import base64
import hashlib
import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import requests
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from tests.integration.farm.web.conftest import API_TOKENS, TOKEN
from tests.integration.farm.web.keyboard import downloaded, drop, press, shown, sign_in, text, until
from tests.support.browser import chromium, console, requests_of
from tests.support.certificates import Authority, Identity
from tests.support.farm import farm
from tests.support.nginx import Nginx, documented_server, run_nginx
from tests.support.stub_compiler import FAST, install, model
from tinymlaas import HttpClient
from tinymlaas.module.archive import read_archive
from tinymlaas.system import guardian

pytestmark = pytest.mark.slow

PREFIX = "/tinymlaas"
SECONDS = 300


@dataclass(frozen=True)
class Ingress:
    nginx: Nginx
    ca: Authority
    identity: Identity
    scheduler: str

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.nginx.port}{PREFIX}"

    def request(self, method: str, path: str, **how: Any) -> requests.Response:
        with requests.Session() as session:
            session.trust_env, session.verify = False, str(self.ca.file)
            session.headers["Authorization"] = f"Bearer {API_TOKENS['acme']}"
            return session.request(method, self.url + path, timeout=SECONDS, **how)


@pytest.fixture(scope="module")
def ingress() -> Iterator[Ingress]:
    with guardian.scratch_folder("test-ingress") as folder:
        ca = Authority(folder / "ca")
        identity = ca.issue()
        with farm(
            folder / "farm",
            ["stub"],
            compilers=[install(folder / "stub").folder],
            TINYMLAAS_HTTP_PREFIX=PREFIX,
            TINYMLAAS_STATUS_TOKEN=TOKEN,
            TINYMLAAS_API_TOKENS=f"acme={API_TOKENS['acme']}",
        ) as running:
            scheduler = running.schedulers[0].url
            ours = {
                "http://127.0.0.1:9100": scheduler,
                "/etc/nginx/tls.crt": identity.certificate,
                "/etc/nginx/tls.key": identity.key,
            }
            with run_nginx(documented_server(ours)) as nginx:
                yield Ingress(nginx, ca, identity, scheduler)


@pytest.fixture
def page(ingress: Ingress) -> Iterator[Any]:
    """Chromium, which trusts the ingress's key and has 12 KB of other applications' cookies."""
    key = x509.load_pem_x509_certificate(ingress.identity.certificate.read_bytes()).public_key()
    digest = hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo))
    trust = f"--ignore-certificate-errors-spki-list={base64.b64encode(digest.digest()).decode()}"
    with chromium(flags=[trust]) as driver:
        cookies = {f"sso_{part}": "x" * 4000 for part in range(3)} | {"odd": '{"a": "ü', "": "b"}
        for name, value in cookies.items():
            cookie = {"name": name, "value": value, "url": ingress.url, "path": "/"}
            assert driver.execute_cdp_cmd("Network.setCookie", cookie)["success"]
        yield driver


def test_a_user_compiles_in_the_browser_and_no_request_leaves_the_prefix(
    ingress: Ingress, page: Any, tmp_path: Path
) -> None:
    sign_in(page, ingress.url, tmp_path)
    drop(page, model(), "wake.onnx")
    press(page, "nucleo-l4r5zi")
    page.find_element(By.ID, "send").click()
    until(lambda: "verified against the model" in text(page), seconds=SECONDS)
    module = downloaded(page, "Download the module", tmp_path)
    assert read_archive(module.read_bytes()).manifest.name == "wake"
    job_id, expected = shown(page, "job-id"), module.read_bytes()
    module.unlink()

    page.get(ingress.url)
    press(page, TOKEN, Keys.ENTER)
    until(lambda: page.find_element(By.CSS_SELECTOR, f"a[href$='{job_id}']").click() or True)
    until(lambda: "Download the module" in text(page))
    assert downloaded(page, "Download the module", tmp_path, "a").read_bytes() == expected
    session = page.get_cookie("tinymlaas_status")
    assert (session["path"], session["secure"]) == (PREFIX, True)
    page.find_element(By.LINK_TEXT, "Open the report").click()
    until(lambda: page.current_url.endswith("/report.html"))
    page.back()
    until(lambda: page.find_element(By.XPATH, "//button[.='Sign out']").click() or True)
    until(lambda: page.current_url == f"{ingress.url}/login")
    assert page.get_cookie("tinymlaas_status") is None

    asked = {url for url in requests_of(page) if url.startswith("http")}
    assert [url for url in asked if not f"{url}/".startswith(f"{ingress.url}/")] == []
    assert {path.split("/")[1] for path in ingress.nginx.paths()} == {"tinymlaas"}
    assert console(page) == []


def test_the_page_follows_a_job_after_an_answer_that_was_cut_off(
    ingress: Ingress, page: Any, tmp_path: Path
) -> None:
    order = {"board": FAST, "name": "cut"}
    sent = ingress.request("POST", "/v1/jobs", files={"model": ("m.onnx", model())}, data=order)
    sign_in(page, ingress.url, tmp_path)
    page.execute_script(
        """const real = fetch, id = arguments[0];
        const answers = [new Response('{"job_id"'), new Response("", {status: 504})];
        window.fetch = (url, how) => (url.endsWith(id) && answers.shift()) || real(url, how);
        location.hash = id;""",
        sent.json()["job_id"],
    )
    until(lambda: "the proxy in front of the farm answered 504" in text(page))
    until(lambda: "Download the module" in text(page), seconds=SECONDS)
    assert "Its code is not verified, since it was not run" in shown(page, "standing")


def test_a_large_model_passes_but_metrics_do_not(ingress: Ingress) -> None:
    files = {"model": ("m.onnx", bytes(3 << 20))}
    sent = ingress.request("POST", "/v1/jobs", files=files, data={"board": FAST, "job_id": "big"})
    assert (sent.status_code, sent.headers["Location"]) == (202, f"{PREFIX}/v1/jobs/big")
    assert ingress.request("GET", "/metrics").status_code == 401


def test_the_client_streams_events_through_it_without_polling(
    ingress: Ingress, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TINYMLAAS_CA_FILE", str(ingress.ca.file))
    monkeypatch.setenv("TINYMLAAS_KEYS", str(tmp_path / "keys"))
    client = HttpClient(ingress.url, API_TOKENS["acme"])
    job = client.submit(model(), FAST, compiler="stub", options={"milliseconds": "10000"})
    assert job.result(SECONDS).status == "done"
    assert f"{PREFIX}/v1/jobs/{job.id}" not in ingress.nginx.paths()


def test_waiting_and_watching_outlast_the_time_limit_of_nginx(ingress: Ingress) -> None:
    """One job is followed in every way at once, and cancelled after 70 seconds."""
    proxy = f"proxy_pass {ingress.scheduler}; proxy_http_version 1.1;"
    buffering = "proxy_ignore_headers X-Accel-Buffering;"  # as if another nginx had removed it
    cutting = "proxy_read_timeout 3s;"
    server = f"""server {{ listen ADDRESS;
        location /buffers/ {{ rewrite ^/buffers(.*) $1 break; {proxy} {buffering} }}
        location /cuts/ {{ rewrite ^/cuts(.*) $1 break; {proxy} {cutting} }}
        location /both/ {{ rewrite ^/both(.*) $1 break; {proxy} {buffering} {cutting} }}
    }}"""
    order = {"board": FAST, "job_id": "long", "compiler": "stub"}
    order["options"] = json.dumps({"milliseconds": "600000"})
    files = {"model": ("m.onnx", model())}
    with run_nginx(server) as nginx, ThreadPoolExecutor(6) as pool:

        def watch(kind: str) -> list[str]:
            url = f"http://127.0.0.1:{nginx.port}/{kind}"
            client = HttpClient(url, API_TOKENS["acme"], patience=20)
            return [each.status for each in client.watch("long", SECONDS)]

        sent = pool.submit(ingress.request, "POST", "/v1/jobs?wait=200", files=files, data=order)
        until(lambda: ingress.request("GET", "/v1/jobs/long").ok)
        watched = pool.map(watch, ("buffers", "cuts", "both"))
        waited = pool.submit(ingress.request, "GET", "/v1/jobs/long?wait=200&early=true")
        time.sleep(70)
        ingress.request("DELETE", "/v1/jobs/long").raise_for_status()
        for answer, first in ((waited.result(), " "), (sent.result(), "{")):
            assert (answer.status_code, answer.json()["status"]) == (200, "cancelled")
            assert answer.text[0] == first
        for states in watched:
            assert (states[-1], "compiling" in states) == ("cancelled", True)
