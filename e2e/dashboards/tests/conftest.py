"""Fixtures that run the binaries and headless Chromium. Screenshots go into each test's temporary directory."""

import os
import re
import shutil
import subprocess

import pytest
from selenium import webdriver
from selenium.webdriver.support.wait import WebDriverWait


def pytest_addoption(parser):
    parser.addoption("--binaries", help="directory with loadgen and mock-portal")


@pytest.fixture(autouse=True)
def environment(tmp_path, monkeypatch, pytestconfig):
    monkeypatch.setenv("PATH", os.path.abspath(pytestconfig.option.binaries), prepend=":")
    monkeypatch.setenv("no_proxy", "127.0.0.1,localhost")
    monkeypatch.chdir(tmp_path)


def fail_on_panic(output):
    if panics := re.findall(r"^.*\bpanicked at .*\n?.*", output, re.MULTILINE):
        pytest.fail("a program panicked:\n" + "\n".join(panics), pytrace=False)


@pytest.fixture(autouse=True)
def no_panics(capfd, tmp_path):
    """Covers programs that inherit the test's output, or that write it to a `.log` file."""
    yield
    logs = [log.read_text(errors="replace") for log in tmp_path.glob("*.log")]
    fail_on_panic("\n".join([*capfd.readouterr(), *logs]))


@pytest.fixture
def loadgen():
    def call(*arguments, exits=0):
        done = subprocess.run(["loadgen", *arguments], capture_output=True, text=True, timeout=300)
        fail_on_panic(done.stderr)
        assert done.returncode == exits, done.stderr + done.stdout
        return done

    return call


@pytest.fixture
def start(no_panics):
    processes = []

    def start(*command, **options):
        processes.append(subprocess.Popen(command, text=True, **options))
        return processes[-1]

    yield start
    piped = []
    for process in reversed(processes):
        process.terminate()
        piped += filter(None, process.communicate(timeout=60))
    fail_on_panic("\n".join(piped))


class Browser(webdriver.Chrome):
    def one(self, selector):
        return self.find_element("css selector", selector)

    def all(self, selector):
        return self.find_elements("css selector", selector)

    def shows(self, selector, text):
        WebDriverWait(self, 60).until(lambda _: text in self.one(selector).get_property("textContent"), f"{selector}: {text}")

    def check_layouts(self):
        colors = set()
        for name, width, scheme in [("narrow", 375, "light"), ("dark", 1160, "dark"), ("light", 1160, "light")]:
            self.execute_cdp_cmd(
                "Emulation.setEmulatedMedia", {"features": [{"name": "prefers-color-scheme", "value": scheme}]}
            )
            size = {"width": width, "height": 1500, "deviceScaleFactor": 1, "mobile": False}
            self.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
            assert self.one("html").get_property("scrollWidth") <= width
            colors.add(self.one("body").value_of_css_property("color"))
            self.save_screenshot(f"{name}.png")
        assert len(colors) == 2


@pytest.fixture
def browser():
    options = webdriver.ChromeOptions()
    options.binary_location = shutil.which("chromium")
    for flag in ["headless", "no-sandbox", "disable-gpu", "disable-component-update", "hide-scrollbars", "no-proxy-server"]:
        options.add_argument(f"--{flag}")
    options.add_argument("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
    with Browser(options, webdriver.ChromeService(shutil.which("chromedriver"))) as browser:
        yield browser
