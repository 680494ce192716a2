"""NO_PROXY and the URLs of proxies.

The rules are those of https://curl.se/libcurl/c/CURLOPT_NOPROXY.html and
https://pkg.go.dev/golang.org/x/net/http/httpproxy#Config.
"""

from __future__ import annotations

import base64
import shutil
import subprocess

import pytest

from tests.support.gateways import fixed_answer
from tinymlaas.contract.errors import UsageError
from tinymlaas.system.proxies import find_proxy

# NO_PROXY, a host, and whether the request goes past the proxy.
AS_IN_CURL = [
    ("*", "farm.test", True),
    ("farm.test", "farm.test", True),
    ("FARM.test", "api.Farm.TEST", True),
    (".farm.test", "api.farm.test", True),
    (".farm.test", "farm.test", True),
    ("farm.test.", "farm.test", True),
    ("farm.test", "farm.test.", True),
    ("farm.test", "myfarm.test", False),
    ("api.farm.test", "farm.test", False),
    ("a.test, farm.test ,", "farm.test", True),
    (",", "farm.test", False),
    ("198.51.100.7", "198.51.100.7", True),
    ("198.51.100.7", "198.51.100.70", False),
    ("100.7", "198.51.100.7", False),
    ("198.51.100.0/25", "198.51.100.127", True),
    ("198.51.100.0/25", "198.51.100.128", False),
    ("198.51.100.9/24", "198.51.100.1", True),
    ("198.51.100.0/24", "farm.test", False),
    ("2001:db8::1", "[2001:db8::1]", True),
]
AS_IN_GO = [
    ("a.test,*", "farm.test", True),
    ("*.farm.test", "api.farm.test", True),
    ("*.farm.test", "farm.test", False),
    ("farm.test:80", "farm.test", True),
    ("farm.test:9100", "farm.test:9100", True),
    ("farm.test:9100", "farm.test", False),
    ("198.51.100.7:81", "198.51.100.7:81", True),
    ("[2001:db8::1]:81", "[2001:db8:0::1]:81", True),
    ("[2001:db8::1]:81", "[2001:db8::1]:82", False),
    ("2001:db8::/32", "[2001:db8:1::1]", True),
    ("2001:db8::/32", "198.51.100.7", False),
    ("198.51.100.0/99", "198.51.100.7", False),
    ("", "localhost", True),
    ("", "127.0.0.2", True),
    ("", "[::1]", True),
]


@pytest.mark.parametrize(("no_proxy", "host", "direct"), AS_IN_CURL + AS_IN_GO)
def test_no_proxy_decides_which_hosts_are_direct(no_proxy: str, host: str, direct: bool) -> None:
    for name in ("NO_PROXY", "no_proxy"):
        found = find_proxy(f"http://{host}/x", {"HTTP_PROXY": "proxy.test:3128", name: no_proxy})
        assert (found is None) == direct


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
def test_curl_agrees_with_the_table() -> None:
    for no_proxy, host, direct in AS_IN_CURL:
        # With --connect-to, curl tunnels through a proxy, and without one it stays on loopback.
        with fixed_answer(403) as server:
            here = f"127.0.0.1:{server.server_port}"
            command = [shutil.which("curl"), "-qsg", "--connect-to", f"::{here}", f"http://{host}/"]
            subprocess.run(command, env={"http_proxy": here, "NO_PROXY": no_proxy}, check=False)
        assert server.requests[0].startswith("GET / ") == direct, (no_proxy, host)


def test_each_scheme_has_its_variable_and_lower_case_wins() -> None:
    both = {"HTTPS_PROXY": "upper.test:1", "https_proxy": "lower.test:2\n", "HTTP_PROXY": ""}
    assert str(find_proxy("https://f.test", both)) == "the proxy http://lower.test:2 (https_proxy)"
    assert find_proxy("http://f.test", both) is None
    assert find_proxy("https://f.test", both | {"https_proxy": ""}) is None
    assert find_proxy("https://f.test", both | {"no_proxy": "", "NO_PROXY": "f.test"}) is None


@pytest.mark.parametrize("scheme", ["", "http://", "HTTP://"])
@pytest.mark.parametrize(
    ("written", "meant"), [("p%40ss%2F", "p@ss/"), ("p@s/s#?:", "p@s/s#?:"), ("pässe", "pässe")]
)
def test_password_goes_only_into_the_header(scheme: str, written: str, meant: str) -> None:
    proxy = find_proxy("https://f.test", {"HTTPS_PROXY": f"{scheme}me:{written}@[::1]:3128/"})
    assert repr(proxy) == "Proxy(url='http://[::1]:3128', setting='HTTPS_PROXY')"
    assert base64.b64decode(proxy.headers["Proxy-Authorization"][6:]).decode() == f"me:{meant}"


@pytest.mark.parametrize(
    "url", ["socks5://me:hunter2@p.test", "http://me:hunter2", "me:hunter2@p.test:99999", "http://"]
)
def test_malformed_proxy_is_refused_without_quoting_it(url: str) -> None:
    with pytest.raises(UsageError, match="HTTPS_PROXY must be") as refused:
        find_proxy("https://f.test", {"HTTPS_PROXY": url})
    assert "hunter2" not in str(refused.value)
