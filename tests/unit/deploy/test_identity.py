"""With the variables of `workload-identity`, the store signs with what an STS gives for the token.

The answer's form: AWS STS API Reference, AssumeRoleWithWebIdentity.
"""

import re
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl

from deploy.check.settings import environment_of
from tests.support.deploy.planting import WORKER, container, find

ANSWER = b"""<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
<AccessKeyId>temporary</AccessKeyId><SecretAccessKey>secret</SecretAccessKey>
<SessionToken>session</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration>
</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"""
READ = """
import sys
from tinymlaas.storage import keys
from tinymlaas.storage.s3 import reopen_s3
reopen_s3("bucket", endpoint=sys.argv[1]).get(keys.job_result("acme", "first"))
"""


def test_a_pod_takes_the_role_of_its_service_account(rendered, tmp_path):
    seen = {}

    class StsAndS3(BaseHTTPRequestHandler):
        def do_POST(self):
            seen.update(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
            self.do_GET()

        def do_GET(self):
            seen["headers"] = self.headers
            self.send_response(200)
            self.send_header("Content-Length", str(len(ANSWER)))
            self.end_headers()
            self.wfile.write(ANSWER)

    variables = {}  # a kubelet expands only those that come earlier
    overlay = rendered["openshift"]
    for name, value in environment_of(overlay, container(find(overlay, WORKER))).plain.items():
        expanded = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], value)
        variables[name] = "worker-tvm" if name == "SERVICE_ACCOUNT" else expanded
    assert variables["AWS_EC2_METADATA_DISABLED"] == "true"
    (tmp_path / "token").write_text("of the kubelet")
    variables |= {"AWS_WEB_IDENTITY_TOKEN_FILE": tmp_path / "token", "HOME": tmp_path}
    with HTTPServer(("127.0.0.1", 0), StsAndS3) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = variables["AWS_ENDPOINT_URL_STS"] = f"http://127.0.0.1:{server.server_port}"
        ran = subprocess.run([sys.executable, "-c", READ, url], env=variables, check=False)
        server.shutdown()
    assert ran.returncode == 0
    assert seen["RoleArn"] == "arn:aws:iam::111122223333:role/tinymlaas-worker-tvm"
    assert seen["WebIdentityToken"] == "of the kubelet"
    assert "Credential=temporary/" in seen["headers"]["Authorization"]
    assert seen["headers"]["X-Amz-Security-Token"] == "session"
