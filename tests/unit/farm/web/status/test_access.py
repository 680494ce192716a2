"""Who is let in."""

from __future__ import annotations

import time

import pytest

from tests.support.web.status.facts import TOKEN, Answer, Farm, make_request
from tinymlaas.contract.errors import UsageError
from tinymlaas.farm.web.status.access import (
    FROM_VARIABLE,
    HEADER_VARIABLE,
    SESSION_SECONDS,
    TOKEN_VARIABLE,
    AccessSettings,
    VisitorGuard,
    from_environment,
)

BY_PROXY = from_environment(
    {HEADER_VARIABLE: "X-Forwarded-User", FROM_VARIABLE: "10.1.0.0/16, fd00::/8"}
)


def test_status_page_is_off_by_default() -> None:
    assert from_environment({}) is None
    assert from_environment({TOKEN_VARIABLE: " "}) is None


def test_all_access_setting_errors_are_reported_together() -> None:
    with pytest.raises(UsageError) as error:
        from_environment(
            {TOKEN_VARIABLE: "short", HEADER_VARIABLE: "X User", FROM_VARIABLE: "10.0.0.1/8"}
        )
    assert [reason.split()[0] for reason in error.value.reasons] == [
        TOKEN_VARIABLE,
        HEADER_VARIABLE,
        FROM_VARIABLE,
    ]
    assert "short" not in str(error.value), "a token is not repeated"


@pytest.mark.parametrize("one", [{HEADER_VARIABLE: "X-User"}, {FROM_VARIABLE: "10.0.0.0/8"}])
def test_proxy_header_without_trusted_networks_grants_no_access(one: dict[str, str]) -> None:
    with pytest.raises(UsageError, match="must be set together"):
        from_environment(one)


@pytest.mark.parametrize("path", ["/", "/jobs/acme/job-0", "/tenants/acme", "/jobs", "/nothing"])
@pytest.mark.parametrize(
    "headers",
    [
        {"x": "y"},
        {"authorization": "Bearer wrong"},
        {"authorization": f"Basic {TOKEN}"},
        {"authorization": "Bearer "},
        {"cookie": f"tinymlaas_status={TOKEN}"},
        {"cookie": f"tinymlaas_status=99999999999.{'0' * 64}"},
        {"cookie": "=;=;"},
        {"x_forwarded_user": "root"},
    ],
)
def test_unauthenticated_visitors_see_nothing(path: str, headers: dict[str, str]) -> None:
    farm = Farm()
    answer = farm.get(path, **headers)
    assert answer.status == 401
    assert answer.headers["WWW-Authenticate"].startswith("Bearer")
    browser = farm.get(path, accept="text/html", **headers)
    assert browser.status == 303
    assert browser.headers["Location"].startswith("/login")
    assert not farm.questions, "nobody is asked for a stranger"


def test_valid_token_opens_the_status_page() -> None:
    assert Farm().get("/").status == 200


def sign_in(farm: Farm, token: str, wanted: str = "/jobs/acme/job-0", **headers: str) -> Answer:
    body = f"next={wanted}&token={token}&username=x".encode()
    return farm.ask(make_request("POST", "/login", headers.items(), body=body))


def test_a_browser_signs_in_by_a_form_and_out_again() -> None:
    farm = Farm()
    form = farm.get("/login?next=/tenants/acme", accept="text/html")
    assert form.status == 200
    assert b'value="/tenants/acme"' in form.body
    answer = sign_in(farm, TOKEN)
    assert (answer.status, answer.headers["Location"]) == (303, "/jobs/acme/job-0")
    cookie = answer.headers["Set-Cookie"]
    assert "; HttpOnly; SameSite=Lax" in cookie
    assert TOKEN not in cookie
    assert "Secure" not in cookie
    kept = cookie.partition(";")[0]
    again = farm.get("/login?next=/tenants/acme", cookie=kept)
    assert again.headers["Location"] == "/tenants/acme", "who is signed in needs no form"
    shown = farm.get("/", cookie=f"other=1; {kept}")
    assert shown.status == 200
    assert b"Sign out" in shown.body
    gone = farm.get("/logout", method="POST", cookie=kept)
    assert gone.headers["Set-Cookie"].startswith("tinymlaas_status=; Max-Age=0")
    changed = kept[:-1] + ("0" if kept[-1] != "0" else "1")
    assert farm.get("/", cookie=changed).status == 401


def test_session_cookie_is_secure_behind_https() -> None:
    answer = sign_in(Farm(), TOKEN, **{"x-forwarded-proto": "https"})
    assert answer.headers["Set-Cookie"].endswith("; Secure")


@pytest.mark.parametrize("token", ["", "wrong", TOKEN + "x", "%00", "ü"])
def test_wrong_token_gets_an_error_and_no_cookie(token: str) -> None:
    answer = sign_in(Farm(), token)
    assert answer.status == 403
    assert "Set-Cookie" not in answer.headers
    assert b"Wrong token." in answer.body


@pytest.mark.parametrize(
    "wanted", ["//evil.example", "https://evil.example", "/login", "/jobs/../x"]
)
def test_sign_in_has_no_open_redirect(wanted: str) -> None:
    assert sign_in(Farm(), TOKEN, wanted).headers["Location"] == "/"


@pytest.mark.parametrize("path", ["/login", "/logout"])
def test_cross_site_form_posts_have_no_effect(path: str) -> None:
    farm = Farm()
    body = f"token={TOKEN}".encode()
    for site, status in (("cross-site", 403), ("same-site", 403), ("same-origin", 303)):
        asked = make_request("POST", path, [("sec-fetch-site", site)], body=body)
        answer = farm.ask(asked)
        assert answer.status == status
        assert ("Set-Cookie" in answer.headers) == (status == 303)


def test_session_ends_on_expiry_or_token_change() -> None:
    now = 1_000_000.0
    guard = VisitorGuard(AccessSettings(token=TOKEN), lambda: now)
    cookie = guard.make_session_cookie(make_request("GET", "/")).partition(";")[0]
    asked = make_request("GET", "/", [("cookie", cookie)])
    assert guard.authenticate(asked) is not None
    assert VisitorGuard(AccessSettings(token=TOKEN + "2"), lambda: now).authenticate(asked) is None
    now += SESSION_SECONDS + 1
    assert guard.authenticate(asked) is None


@pytest.mark.parametrize(
    ("peer", "header", "status"),
    [
        ("10.1.2.3", "ann", 200),
        ("::ffff:10.1.2.3", "ann", 200),
        ("fd00::1", "ann", 200),
        ("10.2.0.1", "ann", 403),
        ("127.0.0.1", "ann", 403),
        ("10.1.2.3", " ", 403),
        ("nonsense", "ann", 403),
    ],
)
def test_proxy_header_is_trusted_only_from_its_network(peer: str, header: str, status: int) -> None:
    farm = Farm(BY_PROXY)
    answer = farm.get("/", peer=peer, x_forwarded_user=header)
    assert answer.status == status
    if status == 200:
        assert b"signed in as <bdi>ann</bdi>" in answer.body
        assert b"Sign out" not in answer.body


def test_non_ascii_user_name_is_displayed_correctly() -> None:
    for sent in ("jörg".encode().decode("iso-8859-1"), "jörg"):  # some send the one, some the other
        answer = Farm(BY_PROXY).get("/", x_forwarded_user=sent)
        assert "<bdi>jörg</bdi>" in answer.body.decode()


def test_no_sign_in_form_without_a_configured_token() -> None:
    farm = Farm(BY_PROXY)
    assert farm.get("/login", accept="text/html").status == 303
    assert sign_in(farm, "").status == 303
    assert "Set-Cookie" not in sign_in(farm, "").headers


def test_duplicate_user_header_is_refused() -> None:
    headers = [("x-forwarded-user", "root")]
    once = make_request("GET", "/", headers=headers, peer="10.1.2.3")
    twice = make_request("GET", "/", headers=headers * 2, peer="10.1.2.3")
    assert BY_PROXY is not None
    guard = VisitorGuard(BY_PROXY)
    assert guard.authenticate(once) is not None
    assert guard.authenticate(twice) is None


@pytest.mark.parametrize(
    "cookie", ['tinymlaas_status="' + '\\"' * 30_000, "tinymlaas_status=" * 200]
)
def test_hostile_cookies_are_parsed_quickly(cookie: str) -> None:
    """What http.cookies makes of the first takes half a minute of processor."""
    guard = VisitorGuard(AccessSettings(token=TOKEN))
    before = time.process_time()
    for _ in range(20):
        assert guard.authenticate(make_request("GET", "/", [("cookie", cookie)])) is None
    assert time.process_time() - before < 10, "it is far less than a second, or minutes"


@pytest.mark.parametrize("path", ["/login?" + "a=b&" * 20, "/jobs?" + "a=b&" * 20])
def test_form_with_many_wrong_fields_is_refused(path: str) -> None:
    farm = Farm()
    status = farm.get(path).status
    assert status in {303, 400}
    many = make_request("POST", "/login", body=b"token=x&" * 20)
    assert farm.ask(many).status == 403
