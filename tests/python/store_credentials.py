"""Object store credentials, against a loopback mock. Usage: store_credentials.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import http.server
import json
import re
import sys
import threading
import time
from urllib.parse import parse_qs, urlsplit

from polling import eventually
from secure_cluster import append, assert_secrets_are_hidden, config, restart, secret_file
from stamp_cluster import Stamp, run_scenario

SECRET, SESSION = "the-secret-access-key", "the-session-token"


class MockAws(http.server.BaseHTTPRequestHandler):
    """STS, the metadata service, and an empty bucket. The access key id names its source."""

    issued = 0
    last_write = ("", "")

    def respond(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        url, status, body = urlsplit(self.path), 200, ""
        expiry = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 3))
        fields = {"SecretAccessKey": SECRET, "Token": SESSION, "SessionToken": SESSION, "Expiration": expiry}
        MockAws.issued += not url.path.startswith("/fleet")
        if tokens := parse_qs(url.query).get("WebIdentityToken"):
            status = 403 if tokens[0].startswith("rejected") or "\n" in tokens[0] else 200
            fields["AccessKeyId"] = tokens[0].split("-")[0]
            body = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
            for name in ("Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse"):
                body = f"<{name}>{body}</{name}>" if status == 200 else ""
        elif url.path.startswith("/latest/"):
            body = json.dumps(fields | {"AccessKeyId": "instance"}) if url.path.endswith("/role") else "role"
        elif self.command == "PUT":
            key = re.findall(r"Credential=(\w+)", self.headers["Authorization"])[0]
            MockAws.last_write = (key, self.headers["x-amz-server-side-encryption"])
        else:
            status, body = (200, "<ListBucketResult/>") if "list-type" in url.query else (404, "")
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        self.end_headers()
        self.wfile.write(body.encode())

    do_GET = do_HEAD = do_PUT = do_POST = respond


def sources(cluster: Stamp, _: Stamp) -> None:
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), MockAws)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}"
    token = secret_file(cluster, "jwt", "first-identity-token")
    cluster.environment |= {"AWS_ENDPOINT_URL_STS": url, "AWS_EC2_METADATA_SERVICE_ENDPOINT": url}
    cluster.environment |= {"AWS_ROLE_ARN": "arn:aws:iam::1:role/r", "AWS_WEB_IDENTITY_TOKEN_FILE": token}
    cluster.create(shards=1)
    append(config(cluster), f"[backup]\nurl = 's3://fleet/a'\nendpoint = '{url}'\ninterval = '1s'")
    append(config(cluster), "server_side_encryption = 'AES256'")
    common = config(cluster).read_text()

    def wait_for(key: str) -> None:
        eventually(f"a write with the key {key}", lambda: MockAws.last_write == (key, "AES256"))

    static = f"{common}secret_access_key_file = '{secret_file(cluster, 'key', SECRET)}'\naccess_key_id = "
    config(cluster).write_text(f"{static}'old'")
    restart(cluster)
    wait_for("old")
    config(cluster).write_text(f"{static}'new'")
    cluster.run("cluster", "reload")
    wait_for("new")
    assert MockAws.issued == 0, "a role was used without the opt-in"

    for source, key in [("instance_role", "instance"), ("web_identity", "first")]:
        config(cluster).write_text(f"{common}credentials = '{source}'\ncredentials_endpoint = '{url}'")
        restart(cluster)
        wait_for(key)
    secret_file(cluster, "jwt", "rejected-identity-token")
    eventually("the failure is reported", lambda: "credentials" in str(cluster.send("GET", "/api/v1/backups").body))
    assert_secrets_are_hidden(cluster, SECRET, SESSION, "-identity-token")
    secret_file(cluster, "jwt", "second-identity-token\r\n")
    wait_for("second")


if __name__ == "__main__":
    run_scenario([sources], sys.argv[1:])
