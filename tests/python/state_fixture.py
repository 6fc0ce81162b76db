"""A tenant that has every kind of state. `state_probes.py` reads it, and `state_operations.py` moves it."""

import base64
import hmac
import json
import shutil
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from certificates import EstClient, derived
from edge_site import NAME as EDGE
from edge_site import Site
from paho.mqtt.client import Client
from paho.mqtt.enums import CallbackAPIVersion
from polling import eventually
from raw_clients import RawMqtt, dial
from secure_cluster import append, config
from stamp_cluster import Stamp

TENANT = "acme"
HOST = "acme.example"
SHARDS = 2
# Each has every kind of device state. There are enough of them for a reshard to move some.
PUMPS = [f"pump-{number}" for number in range(6)]
MODULES = [f"{pump}%2Fmodules%2Fagent" for pump in PUMPS]
KEY = base64.b64encode(b"the key of every pump").decode()
PASSWORD = "grün"
TOKEN = "the token of the sensor"
MODEL = "dtmi:acme:Pump;1"
# The second topic shows that the variable is lost.
PROFILE = {"source": '[[publish]]\ntopic = "{base}/up"\nto = "ignore"\n[desired]\ntopic = ["{base}/down", "unbound"]'}

DEFINITIONS: dict[str, object] = {
    "tables/limits": [{"tags.kind": "pump", "max": 80}],
    "rules/hot": {"raise": "body.t > ref.limits.max", "then": [{"webhook": "pager"}]},
    "rules/rising": {"where": "id = 'gauge'", "raise": "body.level > lag(body.level)"},
    "rules/valve": {"run_at": "edge", "raise": "body.leak", "then": [{"twin": {"desired": {"valve": "closed"}}}]},
    "retention-policies/default": {"rollups": [{"every": "1d"}]},
    "decoders/binary": {"format": "cbor", "where": "stream = 'binary'"},
    "profiles/plug": PROFILE,
    "slos/delivery": {"indicator": "delivery", "target": 0.9},
    "dashboards/fleet": {"title": "Fleet", "panels": [{"title": "One", "type": "table", "query": "SELECT 1"}]},
    f"models/{MODEL}": {"@context": "dtmi:dtdl:context;3", "@id": MODEL, "@type": "Interface"},
    "policies/backend": {"rights": ["ServiceConnect"]},
    "enrollments/meters": {"primary_key": KEY},
    "individual-enrollments/pump-0": {"primary_key": KEY},
}


class Webhook(BaseHTTPRequestHandler):
    """`pager` is unavailable, so notifications stay pending. `export` rejects one reading, which is dead-lettered."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(503 if self.path == "/pager" else 422 if b'{"t":99}' in body.replace(b" ", b"") else 204)
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


class Cluster(Stamp):
    """A cluster of one node, whose commands and requests apply to the fixture's tenant."""

    tenant = TENANT

    def api(self, method: str, path: str, body: object = None) -> Any:
        return self.request(method, f"/api/v1/{path}", body, self.tenant)

    def command(self, *arguments: str) -> str:
        return self.run(*arguments, "--tenant", self.tenant)

    def get(self, path: str) -> list[Any]:
        """Returns the items of a list, a single resource as one item, or nothing for a missing resource."""
        response = self.send("GET", f"/api/v1/{path}", tenant=self.tenant)
        assert response.status in (200, 404), (path, response.status, response.body)
        body = response.body if response.status == 200 else []
        return body if isinstance(body, list) else body.get("items", [body])

    def await_items(self, path: str, count: int = 1) -> None:
        eventually(f"{path} has {count} items", lambda: len(self.get(path)) == count)

    def await_active(self) -> None:
        eventually(f"{self.name} is active", lambda: self.is_ready(self.tenant))

    def fail_over(self) -> None:
        self.run("tenant", "failover", self.tenant, "--accept-data-loss")
        self.await_active()

    def synchronize(self, standby: "Cluster") -> None:
        self.replicate(self.tenant, standby)
        eventually("the images are copied", lambda: all(image["copies"] for image in standby.get("artifacts")))
        eventually("the copies are reported", lambda: not self.replication(self.tenant)["missing_images"])

    def switch_over(self, to: "Cluster") -> None:
        self.synchronize(to)
        self.run("tenant", "switchover", self.tenant, "--to", to.name, "--wait-for-consumers", "1s")
        to.await_active()

    def recover(self, failed: "Cluster") -> None:
        failed.up()
        eventually("the writes are recovered", lambda: self.replication(self.tenant)["last_failover"]["recovered"])

    def back_up(self) -> None:
        self.run("backup", "create", "--to", f"{self.directory}-backup")

    @contextmanager
    def connect(self, device: str) -> Iterator[Client]:
        """Opens a persistent session. The client's user data says whether the session existed."""
        client = Client(CallbackAPIVersion.VERSION2, device, clean_session=False)
        client.username_pw_set(f"{device}@{self.tenant}", KEY)
        client.on_connect = lambda client, _, flags, *__: client.user_data_set(flags.session_present)
        host, port = self.file()["nodes"][0]["mqtt"].split(":")
        client.connect(host, int(port))
        client.loop_start()
        eventually(f"{device} connects", lambda: client.user_data_get() is not None)
        yield client
        client.disconnect()
        client.loop_stop()
        path = f"devices/{device}"
        eventually(f"{device} disconnects", lambda: self.api("GET", path)["connection"]["state"] != "connected")

    @contextmanager
    def log_in(self, device: str, login: str, password: str = "") -> Iterator[RawMqtt | None]:
        """Connects without a client id. Yields nothing if the login is refused."""
        with dial(self.file()["nodes"][0]["mqtt"]) as stream:
            client = RawMqtt(stream)
            yield None if client.connect("", password, f"{login}@{self.tenant}") else client
        path = f"devices/{device}"
        eventually(f"{device} disconnects", lambda: self.api("GET", path)["connection"]["state"] != "connected")

    def write_twin(self, device: str, values: object) -> None:
        self.api("PATCH", f"devices/{device}/twin", {"tags": values, "desired": values})
        with self.connect(device) as client:
            client.publish(f"devices/{device}/twin/reported/1", json.dumps(values), 1).wait_for_publish(120)

    def register(self, device: str) -> None:
        self.api("PUT", f"devices/{device}", {})
        self.api("PUT", f"devices/{device}/credentials", {"type": "keys", "primary_key": KEY})

    def upload(self, device: str) -> None:
        resource, expiry = f"{HOST}%2Fdevices%2F{device}", int(time.time()) + 3600
        digest = hmac.digest(base64.b64decode(KEY), f"{resource}\n{expiry}".encode(), "sha256")
        token = (
            f"SharedAccessSignature sr={resource}&sig={urllib.parse.quote_plus(base64.b64encode(digest))}&se={expiry}"
        )
        headers = {"Authorization": token, "Content-Type": "application/json"}
        node = f"http://{self.file()['nodes'][0]['http']}"
        request = urllib.request.Request(f"{node}/devices/{device}/files", b'{"blobName": "log"}', headers)
        with urllib.request.urlopen(request, timeout=60) as response:
            url = node + "/{containerName}/{blobName}{sasToken}".format(**json.load(response))
        request = urllib.request.Request(url, b"log", {"x-ms-blob-type": "BlockBlob"}, method="PUT")
        urllib.request.urlopen(request, timeout=60).close()


class Fixture(ExitStack):
    """Starts clusters with equal settings, stops them on exit, and has what clients keep outside of them."""

    def __init__(self, binary: str, directory: Path, port: int) -> None:
        super().__init__()
        self.binary, self.directory, self.port = binary, directory, port
        self.tenant, self.token = TENANT, ""
        self.receipts: list[str] = []
        self.webhook = ThreadingHTTPServer(("127.0.0.1", 0), Webhook)
        threading.Thread(target=self.webhook.serve_forever, daemon=True).start()

    def cluster(self, name: str, slot: int) -> Cluster:
        """Clusters that run at the same time need different port slots, 0 or 1."""
        cluster = Cluster(self.binary, self.directory / name, self.port + 20 * slot)
        cluster.tenant = self.tenant
        self.callback(cluster.down)
        cluster.environment["HOLDFAST_LIMITS_HTTP_REQUEST_DEADLINE"] = "50s"
        for store in ("archive", "uploads"):
            cluster.environment[f"HOLDFAST_{store.upper()}_URL"] = f"{cluster.directory}-{store}"
        return cluster

    def add_destinations(self, cluster: Cluster) -> None:
        for name in ("pager", "export"):
            url = f"http://127.0.0.1:{self.webhook.server_port}/{name}"
            append(config(cluster), f'[destinations.{name}]\nurl = "{url}"\ntenants = ["{self.tenant}"]')

    def start(self, name: str, slot: int = 1, shards: int = SHARDS) -> Cluster:
        cluster = self.cluster(name, slot)
        cluster.create(shards=shards)
        self.add_destinations(cluster)
        cluster.request("POST", "/api/v1/node/reload")
        return cluster

    def start_standby(self, active: Cluster, name: str, shards: int = SHARDS) -> Cluster:
        standby = self.start(name, shards=shards)
        active.link(standby)
        active.synchronize(standby)
        return standby

    def restore(self, source: Cluster, name: str, slot: int = 1, shards: int = SHARDS) -> Cluster:
        """Restores the backup of the stopped `source`, and adopts a copy of its archive."""
        cluster = self.cluster(name, slot)
        options = ["--from", f"{source.directory}-backup", "--root-key-file", str(source.directory / "root_key")]
        cluster.run("backup", "restore", *options, "--nodes=1", f"--shards={shards}", f"--base-port={cluster.port}")
        shutil.copytree(f"{source.directory}-archive", f"{cluster.directory}-archive")
        self.add_destinations(cluster)
        cluster.up()
        if cluster.replication(self.tenant)["state"] == "active":
            cluster.run("tenant", "resume", self.tenant, "--force")
        cluster.await_active()
        cluster.run("backup", "resume")
        cluster.command("archive", "adopt")
        return cluster

    def start_home(self) -> Cluster:
        """Returns an unlinked cluster with the state that only incidents leave behind."""
        first = self.start("first", slot=0)
        first.run("tenant", "update" if self.tenant == "default" else "create", self.tenant, "--host", HOST)
        for device in ("shared", "retired"):
            first.register(device)
        second = self.start_standby(first, "second")

        # A failover leaves a conflict in the catalog, and one in a shard.
        second.down()
        first.api("PUT", "configurations/lost", {"where": "id = 'none'", "desired": {"lost": True}})
        first.api("PATCH", "devices/retired/twin/tags", {"by": "first"})
        first.down()
        second.up()
        second.fail_over()
        second.api("PATCH", "devices/retired/twin/tags", {"by": "second"})
        second.recover(first)
        first.down()

        # A restore leaves its record, and a message that only the archive has.
        second.api("POST", "devices/retired/telemetry", {"old": 1})
        second.command("archive", "flush")
        second.back_up()
        second.api("POST", "devices/retired/telemetry", {"old": 2})
        second.command("archive", "flush")
        second.down()
        home = self.restore(second, "home", slot=0)
        home.register("erased")
        home.command("erase", "create", "--device", "erased", "--wait")
        return home

    def populate(self, home: Cluster) -> None:
        """Adds all other state, and waits for the background work that it causes."""
        home.run("tenant", "update", self.tenant, "--max-devices", "5000")
        for path, definition in DEFINITIONS.items():
            home.api("PUT", path, definition)
        allocation = {"policy": "static", "targets": [{"tenant": self.tenant}]}
        home.api("PUT", "enrollments/roaming", {"allocation": allocation})
        home.api("PATCH", f"tenants/{self.tenant}/settings", {"values": {"retention.telemetry_count": "20000000"}})
        self.token = home.api("POST", "tokens", {"name": "app", "role": "viewer"})["token"]
        home.command("artifact", "create", home.scratch("firmware.bin", "image" * 100_000))
        home.api("POST", "ca", {})
        EstClient(home, self.tenant).request(derived(KEY, "meter"))
        for device in ("gauge", *PUMPS, *MODULES):
            home.register(device)
        home.api("PUT", "devices/socket", {"password": PASSWORD})
        self.populate_logins(home)
        home.write_twin("shared", {"before": 1})
        home.api("POST", "devices/gauge/telemetry", {"level": 1})
        for pump, module in zip(PUMPS, MODULES, strict=True):
            self.populate_pump(home, pump)
            home.api("PATCH", f"devices/{module}/twin/desired", {"log": "debug"})
        home.api("POST", f"models/{MODEL}/assign", {"where": "id = 'meter'"})
        home.api("PUT", f"models/{MODEL}/settings", {"enforcement": "report"})
        home.api("POST", f"models/{MODEL}/assign", {"where": "tags.future = true", "standing": True})
        home.api("PUT", "configurations/eco", {"where": "id = 'gauge'", "desired": {"eco": True}})
        home.api("POST", "jobs", {"name": "finished", "devices": PUMPS, "do": {"tags": {"kind": "pump"}}})
        home.api("PUT", "routes/export", {"feed": "telemetry", "where": "body.t > 0", "to": "export", "from": "oldest"})
        self.populate_edge(home)

        # The group is between the ends of the feed, and SQL reads both the archive and the feed.
        home.api("POST", "groups/billing/cursors", {"topics": ["telemetry"], "to": "end"})
        home.command("archive", "flush")
        home.command("archive", "compact")
        for pump in PUMPS:
            home.api("POST", f"devices/{pump}/telemetry", {"t": 91})
            home.await_items(f"devices/{pump}/messages/dead")
        home.await_items("routes/export/dead-letters", len(PUMPS))
        eventually("the route has caught up", lambda: home.api("GET", "routes/export")["behind"] == 0)
        eventually("the jobs end", lambda: all(job["state"] == "ended" for job in home.get("jobs")))

        # The job is paused, because a failover would pause it.
        tomorrow = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 86_400))
        job = home.api(
            "POST", "jobs", {"name": "queued", "devices": PUMPS[1:], "do": {"tags": {"a": 1}}, "start": tomorrow}
        )
        home.await_items(f"jobs/{job['id']}/devices?state=waiting", len(PUMPS[1:]))
        home.api("POST", f"jobs/{job['id']}/pause")
        eventually("the SLO has counted", lambda: home.api("GET", "slos/delivery")["good"] == len(PUMPS))

    def populate_logins(self, home: Cluster) -> None:
        for pump in PUMPS:
            home.api("PATCH", f"devices/{pump}", {"login": f"login of {pump}"})
        home.api("PUT", "devices/sensor", {"login_token": TOKEN})
        home.api("PUT", "devices/plug", {"profile": "plug", "login": "kitchen", "password": PASSWORD})
        with home.log_in("plug", "kitchen", PASSWORD) as client:
            assert client
            client.publish("kitchen/up")

    def populate_pump(self, home: Cluster, pump: str) -> None:
        path = f"devices/{pump}"
        home.write_twin(pump, {"kind": "pump", "firmware": "1.10"})
        home.api("POST", f"{path}/messages", {"payload": "a", "message_id": "delivered"})
        home.api("POST", f"{path}/messages", {"payload": "b", "message_id": "expired", "ttl_secs": 1})
        home.api("POST", f"{path}/messages", {"payload": "c", "message_id": "queued"})
        with home.connect(pump) as client:
            client.subscribe(f"{path}/messages/delivered", 1)
            home.await_items(f"{path}/messages/delivered", 0)
            client.publish(f"{path}/twin/reported/1", "not JSON")
            home.await_items(f"{path}/rejected")
        for temperature in (99, 20, 90):
            self.receipts.append(home.api("POST", f"{path}/telemetry", {"t": temperature})["receipt"])
        home.upload(pump)

    def populate_edge(self, home: Cluster) -> None:
        """Leaves an enrolled edge, and a conflict between its rule and an operator."""
        edge = Stamp(self.binary, self.directory / "edge", self.port + 40)
        self.callback(edge.down)
        site = Site(home, edge, self.tenant)
        site.add("valve", desired={"valve": "open"})
        site.run("edge", "configure", EDGE, "--set", "offline_max=30d", "--wait", "1m")
        eventually("the edge has its rule", lambda: edge.send("GET", "/api/v1/rules/valve").status == 200)
        site.unplug()
        site.store("valve", [{"leak": True}])
        home.api("PATCH", "devices/valve/twin/desired", {"valve": "half"})
        site.plug()
        home.await_items(f"edges/{EDGE}/conflicts")
        site.unplug()
        edge.down()
