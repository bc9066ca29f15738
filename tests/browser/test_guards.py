"""What the pages of another site can do to the admin: nothing."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from proxy import Proxy


@pytest.fixture
def other_site():
    """Serves one page, which a test gives to its `page`."""
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            is_page = self.path == "/"
            self.send_response(200 if is_page else 204)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            if is_page:
                self.wfile.write(self.server.page.encode())

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.url = f"http://127.0.0.1:{server.server_port}/"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def test_the_button_of_another_site_changes_nothing(cluster, browser, other_site):
    cluster.publish("kept")
    other_site.page = f"""
        <!doctype html><title>A prize</title>
        <form method="post" action="http://{cluster.nodes[0].http}/admin/topics/kept">
          <input type="hidden" name="action" value="delete"><button>Take it</button>
        </form>"""
    browser.driver.get(other_site.url)
    browser.press("Take it")
    browser.shows("The request came from another site", "Nothing was changed.")
    assert all("kept" in node.topics() for node in cluster.nodes)


@pytest.mark.parametrize("path", ["/topic/delete", "/cluster/delete", "/topic/empty"])
def test_another_site_cannot_use_the_http_api(cluster, browser, other_site, path):
    cluster.publish("kept")
    other_site.page = f"""
        <!doctype html><title>A prize</title>
        <form method="post" action="http://{cluster.nodes[0].http}{path}?topic=kept"><button>Take it</button></form>"""
    browser.driver.get(other_site.url)
    browser.press("Take it")
    browser.wait(lambda: "CROSS_SITE_REQUEST" in browser.driver.page_source, "is refused")
    assert all(node.topics()["kept"]["depth"] > 0 for node in cluster.nodes)


def test_no_other_site_shows_the_pages_as_its_own(cluster, browser, other_site):
    other_site.page = f'<!doctype html><iframe src="http://{cluster.nodes[0].http}/admin"></iframe>'
    browser.driver.get(other_site.url)
    browser.driver.switch_to.frame(0)
    assert "Grapevine" not in browser.run("return document.body.innerText")
    browser.driver.switch_to.default_content()
    refusal, = browser.complaints()
    assert "frame-ancestors" in refusal


def test_a_proxy_that_hides_its_name_is_told_before_a_button_is_refused(cluster, browser):
    cluster.publish("kept")
    with Proxy(cluster.nodes[0], hides_host=True) as proxy:
        browser.open(proxy, "/topics/kept")
        browser.shows("Actions will be refused")
        browser.press("Pause")
        browser.shows("The request came from another site")
    assert not any(node.topics()["kept"]["paused"] for node in cluster.nodes)
