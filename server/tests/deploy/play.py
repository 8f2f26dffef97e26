"""Plays a deployment file without a container engine: each node has a network namespace, and a new address at each start.

    python3 play.py DOTTED kubernetes|compose

Commands, variables and probes come from the file. A hosts file stands in for DNS. Needs root, iproute2 and PyYAML.
"""
import contextlib
import itertools
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

import redis
import yaml

if "PLAY_INSIDE" not in os.environ:
    isolated = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    with tempfile.TemporaryDirectory() as scratch:
        sys.exit(subprocess.call([*isolated, sys.executable, *sys.argv], env={**os.environ, "PLAY_INSIDE": scratch}))

BINARY, KIND = pathlib.Path(sys.argv[1]).resolve(), sys.argv[2]
DEPLOY, SCRATCH = pathlib.Path(__file__).parents[2] / "deploy", pathlib.Path(os.environ["PLAY_INSIDE"])
PASSWORD = "pass word"
IMAGE = dict(
    pair.split("=")
    for line in (DEPLOY / "Containerfile").read_text().splitlines()
    if line.startswith("ENV ")
    for pair in line.split()[1:]
)
hosts = itertools.count(2)


def run(line):
    subprocess.run(line.split(), check=True)


class Node:
    def __init__(self, name, command, variables, probe):
        self.name, self.command, self.variables, self.probe = name, command, variables, probe
        self.address = self.listed = self.process = None
        self.is_ready = False

    def inside(self, command, **how):
        variables = {**IMAGE, **self.variables(self), "DOTTED_DATA": str(SCRATCH / self.name)}
        variables["PATH"] = f"{BINARY.parent}:{os.environ['PATH']}"
        return subprocess.Popen(["ip", "netns", "exec", self.space, *command], env=variables, **how)

    def start(self, stale_name=False):
        number = next(hosts)
        self.space, self.address = f"n{number}", f"10.9.0.{number}"
        run(f"ip netns add {self.space}")
        run(f"ip link add v{number} master bridge up type veth peer name eth0 netns {self.space}")
        for step in (f"address add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up"):
            run(f"ip -n {self.space} {step}")
        self.listed = self.listed if stale_name else self.address
        publish()
        self.process = self.inside(self.command)

    def stop(self, how="terminate"):
        getattr(self.process, how)()
        self.process.wait()
        run(f"ip link delete v{self.space[1:]}")
        self.address, self.process, self.is_ready = None, None, False

    def check(self):
        """Restarts a container that has exited, and runs its readiness probe."""
        if self.process.poll() is not None:
            self.process = self.inside(self.command)
        self.is_ready = self.inside(self.probe, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL).wait() == 0
        publish()
        return self.is_ready

    def call(self, *words):
        return redis.Redis(self.address, password=PASSWORD, protocol=2, decode_responses=True).execute_command(*words)

    def sees_all(self):
        with contextlib.suppress(redis.ConnectionError):
            health = self.check() and self.call("DOT.STATUS")[3]
            # The address of a killed pod may vanish before another has found its port closed.
            if "no node had seen it exit" in str(health):
                self.call("DOT.LOSS", "ACK")
            return health == "good"
        return False


def of_kubernetes():
    documents = list(yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text()))
    stateful = next(it for it in documents if it["kind"] == "StatefulSet")
    [container] = stateful["spec"]["template"]["spec"]["containers"]

    def variables(node):
        fields = {"metadata.name": node.name, "status.podIP": node.address, None: PASSWORD}
        return {
            it["name"]: it.get("value") or fields[it["valueFrom"].get("fieldRef", {}).get("fieldPath")]
            for it in container["env"]
        }

    def names(node):
        services = [it for it in documents if it["kind"] == "Service"]
        return [it["metadata"]["name"] for it in services if node.is_ready or it["spec"].get("publishNotReadyAddresses")]

    probe = container["readinessProbe"]["exec"]["command"]
    pods = [f"{stateful['metadata']['name']}-{n}" for n in range(stateful["spec"]["replicas"])]
    return [Node(name, container["command"], variables, probe) for name in pods], names


def of_compose():
    def node(name, service):
        variables = {**service["environment"], "DOTTED_REQUIREPASS": PASSWORD}
        return Node(name, ["dotted", "serve"], lambda _: variables, service["healthcheck"]["test"][1:])

    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    return list(itertools.starmap(node, services.items())), lambda node: [node.name]


def publish():
    lines = (f"{node.listed} {name}\n" for node in nodes if node.address for name in names_of(node))
    # It is overwritten in place: a pod that starts meanwhile must not find it empty.
    with (SCRATCH / "hosts").open("r+") as file:
        file.write("".join(lines).ljust(1000, "\n"))


def until(condition, what):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.2)


def count(what):
    """Waits for one healthy cluster, in which each node continues the counter."""
    until(lambda: sum(bool(node.sees_all()) for node in nodes) == len(nodes), what)
    for node in nodes:
        assert node.call("DOT.WITH", "STRICT", "R", 3, "GET", "n") == (str(len(counted)) if counted else None), what
        counted.append(node.call("INCR", "n"))
        assert counted[-1] == len(counted), what
    print(what, flush=True)


for name, text in {"hosts": "", "nsswitch.conf": "hosts: files\n", "host.conf": "multi on\n"}.items():
    (SCRATCH / name).write_text(text)
    run(f"mount --bind {SCRATCH / name} /etc/{name}")
for line in ("mount -t tmpfs none /run", "ip link add bridge up type bridge", "ip address add 10.9.0.1/24 dev bridge"):
    run(line)
(nodes, names_of), counted = {"kubernetes": of_kubernetes, "compose": of_compose}[KIND](), []

for node in reversed(nodes):
    node.start()
    time.sleep(1)
count("first start")

for node in reversed(nodes):
    node.stop()
    counted.append(next(other for other in nodes if other.is_ready).call("INCR", "n"))
    node.start()
    until(node.check, "rolling restart")
    count(f"rolling restart of {node.name}")

for node in nodes:
    node.stop("kill")
nodes[2].start()
until(lambda: nodes[2].inside(["dotted", "status", "--alive"], stderr=subprocess.DEVNULL).wait() == 0, "one alone")
assert not nodes[2].check(), "an isolated node is ready"
nodes[0].start()
nodes[1].start()
count("all were killed, and the last pod came back long before the others")

if KIND == "compose":
    nodes[0].stop()
    nodes[0].start(stale_name=True)
    time.sleep(3)
    nodes[0].listed = nodes[0].address
    count("a node's own name had its previous address when it started")

if KIND == "kubernetes":
    for node in (nodes[0], nodes[2]):
        node.stop("kill")
        shutil.rmtree(SCRATCH / node.name)
        node.start()
        count(f"{node.name} lost its volume, and took its old place")

for node in nodes:
    node.stop()
for node in nodes[:2]:
    shutil.rmtree(SCRATCH / node.name)
    node.start()
time.sleep(3)
nodes[2].start()
until(nodes[0].check, "two nodes lost their volumes while the third was down")
until(lambda: nodes[0].call("GET", "n") == str(len(counted)), "they joined the third, and founded no second cluster")

if KIND == "kubernetes":
    count("both took their old places")
    for node in nodes:
        node.stop()
    del nodes[1:]
    shutil.rmtree(SCRATCH / nodes[0].name)
    nodes[0].start()
    until(nodes[0].check, "a set of one pod founds its cluster")
    assert nodes[0].call("INCR", "n") == 1
    nodes[0].stop()
    nodes[0].start()
    until(nodes[0].check, "a set of one pod starts again")
    assert nodes[0].call("INCR", "n") == 2
