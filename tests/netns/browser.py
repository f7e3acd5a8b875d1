"""Run a real browser."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import pytest

from tests.conftest import program
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from selenium.webdriver import Chrome

FLAGS = (
    "--headless=new",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--hide-scrollbars",
    "--window-size=1400,900",
)


@contextmanager
def chromium(*, scripts: bool = True, dark: bool = False, language: str = "en") -> Iterator[Chrome]:
    """Run Chromium in the current network namespace. Skip the test if Chromium is not installed."""
    webdriver: Any = pytest.importorskip("selenium.webdriver")
    options = webdriver.ChromeOptions()
    options.binary_location, driver = program("chromium"), program("chromedriver")
    profile = tempfile.mkdtemp(prefix="browser-")
    for flag in (*FLAGS, f"--lang={language}", f"--user-data-dir={profile}"):
        options.add_argument(flag)
    if os.geteuid() == 0:
        options.add_argument("--no-sandbox")  # Chromium requires this flag when it runs as root
    options.add_experimental_option(
        "prefs", {"intl.accept_languages": language, "profile.managed_default_content_settings.javascript": 1 if scripts else 2}
    )
    options.set_capability("goog:loggingPrefs", {"browser": "ALL", "performance": "ALL"})
    session = webdriver.Chrome(options=options, service=webdriver.ChromeService(driver))
    try:
        emulate_colour_scheme(session, dark=dark)
        yield session
    finally:
        session.quit()
        shutil.rmtree(profile, ignore_errors=True)


@contextmanager
def fresh_tab(session: Chrome, origin: str) -> Iterator[None]:
    """Use a new tab without the cookies, stored data, emulation settings and log entries of earlier tests."""
    first = session.current_window_handle
    session.switch_to.new_window("tab")
    session.execute_cdp_cmd("Storage.clearDataForOrigin", {"origin": origin, "storageTypes": "all"})
    emulate_colour_scheme(session, dark=False)
    for log in session.log_types:
        session.get_log(log)
    try:
        yield
    finally:
        for handle in set(session.window_handles) - {first}:
            session.switch_to.window(handle)
            session.close()
        session.switch_to.window(first)


def emulate_colour_scheme(session: Chrome, *, dark: bool) -> None:
    scheme = [{"name": "prefers-color-scheme", "value": "dark" if dark else "light"}]
    session.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": scheme})


def emulate_screen(session: Chrome, width: int, height: int) -> None:
    metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
    session.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)


def text(session: Any) -> str:
    return " ".join(session.execute_script("return document.body ? document.body.innerText : ''").split())


def wait_for_text(session: Any, expected: str, limit_s: float = 20.0) -> None:
    wait_until(lambda: expected in text(session), limit_s, lambda: f"the page shows '{expected}', but has: {text(session)}")


def press(session: Any, button: str, within: str = "") -> None:
    """Click a button; retry if a live update replaces it at the same moment."""
    gone = pytest.importorskip("selenium.common.exceptions").WebDriverException

    def pressed() -> bool:
        try:
            session.find_element("xpath", f"{within}//button[.='{button}']").click()
        except gone:
            return False
        return True

    wait_until(pressed, 10, f"the button {button} is clicked")
