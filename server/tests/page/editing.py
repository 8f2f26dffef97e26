"""Edits keys on the page of a single node, which must lose no click's meaning, no draft and no byte.

    python3 editing.py NODE-URL [case ..]
"""
import base64
import sys

from browser import command, run
from playwright.sync_api import expect

address = sys.argv[1]


def open_string(page, key, value):
    assert page.request.put(address + "kv/" + key, data=value).ok
    page.goto(f"{address}#{key}")
    expect(page.locator("#key h3").first).to_have_text(key)
    return page.get_by_label("value", exact=True)


def write(page, key):
    """Clicks "write", and returns the bytes that the node has then."""
    with page.expect_response(lambda it: it.request.method == "PUT" or '"DOT.SET"' in (it.request.post_data or "")):
        page.get_by_role("button", name="write", exact=True).click()
    return page.request.get(address + "kv/" + key).body()


def double_click_resolves_one_conflict(page):
    for field in "abcd":
        for value in ["old", "new"]:
            command(page, address, "DOT.SET", "form", "-", value, "FIELD", field)
    resolutions = []
    page.on("request", lambda it: '"DOT.RESOLVE"' in (it.post_data or "") and resolutions.append(it))
    page.goto(address + "#form")
    first = page.get_by_role("button", name="keep this one").first
    expect(first).to_be_visible()
    # One further click comes at the moment when the next conflict appears, and one is the late half of a double click.
    page.locator("#key").evaluate("""(panel) => new MutationObserver((_, observer) => {
        if (panel.querySelectorAll(".sibling").length !== 6) return;
        observer.disconnect();
        panel.querySelector(".sibling button").click();
    }).observe(panel, { childList: true, subtree: true })""")
    first.click()
    expect(page.locator(".sibling")).to_have_count(6)
    expect(first).to_be_enabled()
    first.hover()
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    with page.expect_response(lambda it: '"PTTL"' in (it.request.post_data or "")):
        page.get_by_role("button", name="reload").click()
    assert len(resolutions) == 1, len(resolutions)


def refresh_keeps_the_draft_and_the_focus(page):
    field = open_string(page, "note", b"one")
    field.focus()
    command(page, address, "SET", "note", "two")
    expect(field).to_have_value("two")
    expect(field).to_be_focused()
    page.keyboard.press("End")
    page.keyboard.type(" and mine")
    command(page, address, "SET", "note", "three")
    expect(page.locator(".sibling")).to_contain_text("three")
    expect(page.get_by_text("has changed since")).to_be_visible()
    page.keyboard.type("!")
    expect(field).to_have_value("two and mine!")

    page.get_by_role("button", name="delete", exact=True).click()
    command(page, address, "SET", "note", "four")
    command(page, address, "SET", "other", "value")
    expect(page.locator(".sibling")).to_contain_text("four")
    expect(page.get_by_role("button", name="cancel")).to_be_focused()

    for key, text in [("other", "value"), ("note", "two and mine!")]:
        page.locator(f'#keys [data-key="{key}"]').click()
        expect(field).to_have_value(text)
    page.get_by_role("button", name="write", exact=True).click()
    expect(page.locator(".sibling pre")).to_have_text(["two and mine!", "four"])


def edit_keeps_the_other_bytes(page):
    for key, value, typed, added in [
        ("crlf", b"a\r\nb\r\n", "c\n", b"c\r\n"),
        ("mixed", "a\r\nb\nc\r\\é".encode(), "!", b"!"),
        ("binary", bytes(range(256)), "\\xfe", b"\xfe"),
    ]:
        field = open_string(page, key, value)
        field.press("Control+End")
        page.keyboard.type(typed)
        assert write(page, key) == value + added, key
    field.fill("\\q")
    page.get_by_role("button", name="write", exact=True).click()
    expect(page.get_by_role("alert")).to_contain_text("a backslash must begin")


def large_value_is_written(page):
    field = open_string(page, "large", b"small")
    # The layout of so much text would take most of the test's time.
    field.evaluate("(it) => { it.hidden = true; it.value = 'é'.repeat(2_500_000); }")
    assert write(page, "large") == "é".encode() * 2_500_000
    expect(page.locator(".sibling")).to_contain_text("more characters")
    command(page, address, "DEL", "large")


def failed_write_says_why_and_keeps_the_draft(page):
    field = open_string(page, "guarded", b"old")
    field.fill("draft")
    command(page, address, "ACL", "SETUSER", "default", "-dot.set")
    page.get_by_role("button", name="write", exact=True).click()
    expect(page.get_by_role("alert")).to_contain_text("permission")
    expect(page.get_by_role("alert")).to_be_in_viewport()
    command(page, address, "ACL", "SETUSER", "default", "+dot.set")
    command(page, address, "SET", "guarded", {"base64": base64.b64encode(b"\xff").decode()})
    expect(page.locator(".sibling")).to_contain_text("base64")
    expect(page.get_by_role("alert")).to_be_visible()
    expect(field).to_have_value("draft")
    page.get_by_role("button", name="discard my edit").click()
    expect(field).to_have_value("\\xff")


run(double_click_resolves_one_conflict, refresh_keeps_the_draft_and_the_focus, edit_keeps_the_other_bytes,
    large_value_is_written, failed_write_says_why_and_keeps_the_draft)
