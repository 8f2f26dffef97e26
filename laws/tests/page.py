"""Steps through the page of a failure with two steps.

    python3 page.py PAGE
"""
import pathlib
import shutil
import sys

from playwright.sync_api import expect, sync_playwright

with sync_playwright() as playwright:
    page = playwright.chromium.launch(executable_path=shutil.which("chromium")).new_page()
    page.goto(pathlib.Path(sys.argv[1]).absolute().as_uri())
    last = page.locator("tbody tr").last.locator(".at")
    expect(last).to_be_hidden()
    page.get_by_role("button", name="Next").click()
    expect(last).to_be_visible()
    expect(page.locator("circle")).to_have_count(2)
    page.keyboard.press("ArrowLeft")
    expect(page.locator("output")).to_have_text("step 1 of 2")
