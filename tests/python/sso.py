"""Starts the cluster for `tests/node/sso.js`. Usage: sso.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import sys

from secure_cluster import append, assert_secrets_are_hidden, config, run_node, secret_file
from stamp_cluster import Stamp, run_scenario

SECRET = "the-client-secret-of-this-test"


def sign_in(cluster: Stamp, _: Stamp) -> None:
    cluster.create(shards=1)
    cluster.run("tenant", "create", "acme")
    issuer = f"http://127.0.0.2:{cluster.port + 50}"
    append(
        config(cluster),
        f"[oidc]\nissuer = '{issuer}'\nclient_id = 'holdfast'\n"
        f"client_secret_file = '{secret_file(cluster, 'secret', SECRET)}'\n"
        "roles = [{ group = 'platform', role = 'owner' }, { group = 'support', role = 'viewer', tenant = 'acme' }]",
    )
    cluster.run("cluster", "reload")
    run_node("sso.js", issuer, cluster)
    assert_secrets_are_hidden(cluster, SECRET, "eyJhbGci")
    assert any(cluster.send("GET", "/api/v1/oidc").status == 429 for _ in range(2000))


if __name__ == "__main__":
    run_scenario([sign_in], sys.argv[1:])
