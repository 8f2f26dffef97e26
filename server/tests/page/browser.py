"""Runs the cases of a script in Chromium, each on a fresh page. Names after the script's address choose some of them."""
import shutil
import sys

from playwright.sync_api import expect, sync_playwright

TIMEOUT_MS = 60_000
expect.set_options(timeout=TIMEOUT_MS)


def command(page, address, *words):
    response = page.request.post(address + "command", data=list(words), timeout=TIMEOUT_MS)
    assert response.ok, (words, response.text())
    return response.json()["reply"]


def process_id(page, address):
    return int(command(page, address, "INFO", "server").split("process_id:")[1].split()[0])


def run(*cases):
    names = sys.argv[2:]
    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        errors = []
        for case in cases:
            if names and case.__name__ not in names:
                continue
            page = chromium.new_page(viewport={"width": 1200, "height": 900})
            page.set_default_timeout(TIMEOUT_MS)
            page.on("pageerror", lambda error: errors.append(str(error)))
            case(page)
            assert not errors, (case.__name__, errors)
            page.close()
