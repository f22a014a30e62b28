"""Drives the web console in Chromium, and records everything that a page must never do."""

import contextlib
import re
from urllib.parse import urlsplit

from . import tools
from .process import TIMEOUT, environment, wait_for

SCREENSHOTS = tools.TARGET / "screenshots"
DESKTOP = {"width": 1280, "height": 800}
PHONE = {"width": 390, "height": 844}
# Without these, Chromium contacts its vendor's servers at startup.
FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"]

REPORT_CSP_VIOLATIONS = """
document.addEventListener("securitypolicyviolation", (event) => {
  console.error(`CSP violation: ${event.effectiveDirective} blocked ${event.blockedURI}`);
});
"""
# By default, axe-core fetches the style sheets again.
RUN_AXE = "axe.run({preload: false, resultTypes: ['violations']}).then((results) => results.violations)"


@contextlib.contextmanager
def chromium():
    """Runs headless Chromium, and yields Playwright's `Browser`."""
    program, env = tools.chromium()
    with tools.playwright().sync_playwright() as playwright:
        options = {"executable_path": program, "args": FLAGS, "env": environment(env), "timeout": TIMEOUT * 1000}
        with contextlib.closing(playwright.chromium.launch(**options)) as browser:
            yield browser


class Tab:
    """One page in its own browser profile. `page` is Playwright's `Page`, and `options` are those of its context."""

    def __init__(self, browser, cluster, node, **options):
        self.origin = f"https://{node.address}"
        # Script errors, CSP violations, dialogs, missing assets and requests to other origins.
        self.problems = []
        # The origins of other sites that the test opens on purpose.
        self.other_origins = set()
        # The path of the first page. It has the session's key once the tab has logged in.
        self.home = "/console/"
        self._cluster = cluster
        # The profile does not have the cluster's CA. The `clients` and `http` suites verify the nodes' certificates.
        self.context = browser.new_context(**{"viewport": DESKTOP, "ignore_https_errors": True} | options)
        self.context.set_default_timeout(TIMEOUT * 1000)
        self.context.add_init_script(REPORT_CSP_VIOLATIONS)
        self.page = self.context.new_page()
        self.page.on("pageerror", lambda error: self._report(f"script error: {error}"))
        self.page.on("dialog", lambda dialog: (self._report(f"dialog: {dialog.message}"), dialog.dismiss()))
        self.page.on("framenavigated", self._remember_key)
        self.page.on("console", self._check_message)
        self.page.on("request", self._check_request)
        self.page.on("response", self._check_response)

    def log_in(self, credentials):
        """Logs in as an operator with a new link."""
        self.page.goto(self.create_link(credentials), wait_until="commit")
        self.page.wait_for_url(f"{self.origin}/console/~*/")

    def copy_session(self, other):
        """Takes the cookie and the key of another tab's session."""
        self.context.add_cookies(other.context.cookies())
        self.home = other.home

    def create_link(self, credentials):
        node = next(node for node in self._cluster.nodes if self.origin == f"https://{node.address}")
        return self._cluster.json("console", "--no-browser", "--ttl", "12h", credentials=credentials, node=node)["url"]

    def open(self, path):
        """Opens a path below /console/ and returns the response."""
        return self.page.goto(f"{self.origin}{self.home}{path}")

    @property
    def path(self):
        """The current path below /console/, without the query."""
        return re.sub("^/console/(~[0-9a-f]+/)?", "", urlsplit(self.page.url).path)

    def click(self, name):
        """Clicks the first link or button with this name, and returns the response of the page that it leads to."""
        control = self.page.get_by_role("link", name=name, exact=True)
        with self.page.expect_navigation() as navigation:
            control.or_(self.page.get_by_role("button", name=name, exact=True)).first.click()
        return navigation.value

    def submit(self, button, fields=None):
        """Fills in fields, and clicks a button."""
        self.fill(fields or {})
        return self.click(button)

    def fill(self, fields):
        """Fills in the fields with the given labels."""
        for label, value in fields.items():
            field = self.page.locator("form").get_by_label(label, exact=True)
            if field.evaluate("field => field.tagName") == "SELECT":
                field.select_option(value)
            else:
                field.fill(value)

    def text(self):
        """The visible text of the page, without the sidebar."""
        return self.page.locator("main").inner_text()

    def column(self, table, index=0):
        """The text of one column of the table with this accessible name."""
        cells = self.page.locator(f'table[aria-label="{table}"] td:nth-child({index + 1})')
        return [text.strip() for text in cells.all_inner_texts()]

    def wait_for_text(self, text):
        """Waits without reloading the page."""
        wait_for(f"`{text}` on the page {self.path}", lambda: text in self.text())

    def reload_until(self, text):
        wait_for(f"`{text}` on the page {self.path}", lambda: self.page.reload() and text in self.text())

    def accessibility_violations(self):
        """The findings of axe-core."""
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate(f"() => {{ {tools.axe_core()}\n}}")
        return [
            f"{violation['id']}: {node['html'][:200]}: {node['failureSummary']}"
            for violation in self.page.evaluate(RUN_AXE)
            for node in violation["nodes"]
        ]

    def screenshot(self, name):
        # Hiding the caret would inject a style element, which the CSP forbids.
        self.page.screenshot(path=SCREENSHOTS / f"{name}.png", full_page=True, caret="initial")

    def _remember_key(self, frame):
        if match := re.match("/console/~[0-9a-f]+/", urlsplit(frame.url).path):
            self.home = match[0]

    def _report(self, problem):
        if _origin(self.page.url) not in self.other_origins:
            self.problems.append(f"{self.page.url}: {problem}")

    def _check_message(self, message):
        # Chromium logs every response with an error status. Tests check the status of pages themselves.
        if message.type == "error" and not message.text.startswith("Failed to load resource"):
            self._report(message.text)

    def _check_request(self, request):
        if _origin(request.url) not in {self.origin, *self.other_origins}:
            self._report(f"request to another origin: {request.url}")

    def _check_response(self, response):
        if response.status >= 400 and response.request.resource_type not in ("document", "fetch"):
            self._report(f"status {response.status} for {response.url}")


def _origin(url):
    return re.match("[^/]*/*[^/]*", url)[0]
