"""Finds, restores and erases the history of keys on the page of a single node.

    python3 history.py NODE-URL [case ..]
"""
import sys

from browser import command, run
from playwright.sync_api import expect

address = sys.argv[1]


def overwrite_unread(page, key, hidden):
    command(page, address, "DOT.SET", key, "-", hidden)
    command(page, address, "DOT.SET", key, "-", "bread")
    command(page, address, "SET", key, "eggs")


def unread_value_of_a_deleted_key_is_restored_once(page):
    hidden = "<b>milk" + "k" * 500 + " and honey"
    overwrite_unread(page, "cart", hidden)
    command(page, address, "DEL", "cart")
    command(page, address, "SET", "plain", "value")
    page.goto(address)
    expect(page.locator("#keys button")).to_have_text(["cart", "plain"])
    page.get_by_label("only with unread history").check()
    expect(page.locator("#keys button")).to_have_text(["cart"])
    page.locator("#keys .unread").click()
    expect(page.locator("#key")).to_contain_text("This key does not exist")
    entry = page.locator(".entry", has_text="<b>milk")
    expect(entry).to_contain_text("replaced unread")
    entry.get_by_role("button", name="show in full").click()
    expect(entry).to_contain_text(hidden)
    assert page.locator("b").count() == 0, "a value became a part of the page"

    restores = []
    page.on("request", lambda it: '"DOT.RESTORE"' in (it.post_data or "") and restores.append(it.post_data_json))
    entry.get_by_role("button", name="restore").dblclick()
    expect(page.locator(".sibling")).to_contain_text(hidden)
    page.get_by_role("button", name="erase history").click()
    page.get_by_role("button", name="erase history permanently").click()
    expect(page.locator("#history")).to_be_hidden()
    expect(page.locator("#keys")).to_have_text("No keys.")
    assert len(restores) == 1 and not restores[0][2].isdigit(), restores


def long_history_has_pages(page):
    for number in range(21):
        overwrite_unread(page, "..", f"value {number}")
    page.goto(address + "#..")
    expect(page.locator(".entry")).to_have_count(20)
    page.get_by_role("button", name="show older").click()
    expect(page.locator(".entry")).to_have_count(21)


def page_works_without_the_right_to_history(page):
    overwrite_unread(page, "list", "milk")
    command(page, address, "ACL", "SETUSER", "default", "-dot.report", "-dot.history", "-dot.historyscan")
    page.goto(address)
    expect(page.locator("#report")).to_contain_text("permission")
    page.locator('#keys [data-key="list"]').click()
    expect(page.locator(".sibling")).to_contain_text("eggs")
    expect(page.locator("#history")).to_contain_text("permission")
    expect(page.locator("#trouble")).to_have_text("Healthy.")
    command(page, address, "ACL", "SETUSER", "default", "+@all")


def report_is_not_read_at_each_refresh(page):
    reports = []
    page.on("request", lambda it: it.url.endswith("/report") and reports.append(it))
    page.goto(address)
    expect(page.locator("#report")).to_have_text("No netsplit is on record.")
    for _ in range(2):
        page.wait_for_event("response", lambda it: it.url.endswith("/status"))
    assert len(reports) == 1, len(reports)


run(unread_value_of_a_deleted_key_is_restored_once, long_history_has_pages, page_works_without_the_right_to_history,
    report_is_not_read_at_each_refresh)
