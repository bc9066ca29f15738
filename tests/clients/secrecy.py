"""What a tap on the wire shows of the secret and of the jobs."""

import ssl
import subprocess
from pathlib import Path

from application import expect
from harness.node import Node
from harness.wire import Access
from proxy import Proxy
from stage import Page, Stage, own_node

# An address of the test's own network that is not loopback.
FAR = "192.0.2.1"
TOPIC = "ids-tapped"
BODY = "a job for nobody else"


def start_nodes(program: Path, folder: Path) -> dict[tuple[str, bool], Node]:
    """One for each mix of TLS and auth."""
    subprocess.run(["ip", "address", "add", FAR, "dev", "lo"], check=True)
    new_key = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=tapped"
    names = f"-addext subjectAltName=IP:{FAR},IP:127.0.0.1 -addext basicConstraints=CA:false"
    files = "-CA ca.pem -CAkey ca.key -keyout tapped.key -out tapped.pem"
    subprocess.run(f"{new_key} {names} {files}".split(), cwd=folder, capture_output=True, check=True)

    nodes = {}
    for tls in "none", "optional", "required":
        for has_auth in False, True:
            flags = [f"-policy-file={folder}/policy.toml"]
            if tls != "none":
                flags += [f"-tls-cert={folder}/tapped.pem", f"-tls-key={folder}/tapped.key"]
                flags += [f"-tls-root-ca-file={folder}/ca.pem", f"-tls-required={str(tls == 'required').lower()}"]
            if has_auth:
                flags += [f"-auth-file={folder}/auth.toml", "-http-auth"]
            context = ssl.create_default_context(cafile=folder / "ca.pem") if tls != "none" else None
            access = Access(context, (folder / "operator.secret").read_text().strip())
            nodes[tls, has_auth] = own_node(f"tls-{tls}-auth-{has_auth}", program, folder, "127.0.0.1", flags, access)
            nodes[tls, has_auth].launch()
    for node in nodes.values():
        node.tell("POST", f"/cluster/create?topic={TOPIC}&channel=work")
    return nodes


def outcome(client: str, has_tls: bool, has_auth: bool) -> tuple[str, list[str]]:
    """The result of a publish, and what the tap may see."""
    if client in ("CA", "CA and secret") and not has_tls:
        return "unavailable", []
    if has_tls and client == "CA" and has_auth:
        return "refused", []
    if has_tls:
        # The others try the system's CAs, which do not know this one.
        return "ok" if "CA" in client else "unavailable", []
    if not has_auth:
        return "ok", ["job"]
    return ("ok", ["job", "secret"]) if client in ("allowed secret", "secret to loopback") else ("unavailable", [])


def a_tap_sees_no_secret(stage: Stage) -> None:
    ca_file = f"{stage.shared.folder}/ca.pem"
    secret = (stage.shared.folder / "application.secret").read_text().strip()
    clients: dict[str, dict[str, object]] = {
        "CA": {"ca_file": ca_file},
        "CA and secret": {"ca_file": ca_file, "secret": secret},
        "secret": {"secret": secret},
        "secret and the system's CA": {"secret": secret},
        "allowed secret": {"secret": secret, "allow_unencrypted_secret": True},
        "secret to loopback": {"secret": secret},
    }
    stage.topic = TOPIC
    for (tls, has_auth), node in stage.shared.guarded.items():
        for client, settings in clients.items():
            host = "127.0.0.1" if "loopback" in client else FAR
            taps = [Proxy([node.address(kind)], host) for kind in ("gateway-tcp", "gateway-http")]
            variables = {"SSL_CERT_FILE": ca_file, "NODE_EXTRA_CA_CERTS": ca_file} if "system" in client else {}
            application = stage.start([f"{host}:{taps[0].port}:{taps[1].port}"], variables, retry_time=1e-6, **settings)
            results = [application.call("publish", body=BODY), application.call("cancel", id="none")]
            application.exit()

            sent = b"".join(passage.sent for tap in taps for passage in tap.passages)
            seen = [name for name, text in (("job", BODY), ("secret", secret)) if text.encode() in sent]
            result, visible = outcome(client, tls != "none", has_auth)
            wanted = [result, "not_found" if result == "ok" else result], visible
            expect((results, seen), wanted, f"with {client} at the node {node.name}")


def no_redirect_is_followed(stage: Stage) -> None:
    elsewhere = Proxy(stage.cluster.http)
    redirect: Page = 307, {"Location": f"http://127.0.0.1:{elsewhere.port}/ping"}, b""
    pages = iter([(401, {}, b""), redirect])
    application = stage.start([f"127.0.0.1:1:{stage.serve(lambda: next(pages))}"], secret="ours")
    expect(application.call("cancel", id="job"), "refused", "the cancellation")
    expect([list(pages), elsewhere.passages], [[], []], "the unused pages, and the connections to the other server")


CASES = [a_tap_sees_no_secret, no_redirect_is_followed]
