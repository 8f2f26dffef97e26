"""The page of `dotted demo` when the user leaves its story: a start over in a netsplit, a killed node, many keys.

    python3 demo_faults.py DEMO-URL [case ..]
"""
import os
import signal
import sys

from browser import command, process_id, run
from playwright.sync_api import expect

address = sys.argv[1]


def node_address(page, index):
    return page.request.get(address + "nodes").json()[index]["page"]


def split(page):
    """Cuts b off, and writes on both sides."""
    page.goto(address)
    page.locator('[data-node="b"]').get_by_role("button", name="Cut off").click()
    expect(page.locator("#log li").first).to_contain_text("OK")
    for name, value in [("b", "bread"), ("c", "eggs")]:
        column = page.locator(f'[data-node="{name}"]')
        column.get_by_role("button", name="SET cart").click()
        expect(column.locator('[data-key="cart"]')).to_contain_text(value)


def expect_start(page):
    expect(page.locator('[data-key="cart"]')).to_contain_text(["no such key"] * 3)
    expect(page.locator("#step")).to_have_text("1. Cut a node off.")
    for button in page.get_by_role("button", name="Cut off").all():
        expect(button).to_be_enabled()


def start_over_ends_a_netsplit(page):
    split(page)
    page.get_by_role("button", name="Start over").click()
    expect_start(page)


def netsplit_heals_after_a_restart_of_a_node(page):
    split(page)
    os.kill(process_id(page, node_address(page, 0)), signal.SIGKILL)
    # The new process knows of no cut.
    page.wait_for_event("response", lambda it: it.url.endswith("nodes/a") and it.ok and '[["cut",[]' in it.text())
    expect(page.locator('[data-node="a"] .state')).to_contain_text("port")
    page.get_by_role("button", name="Heal the netsplit").click()
    expect(page.locator('[data-key="cart"]')).to_contain_text(["2 siblings"] * 3)


def start_over_waits_for_a_node_that_is_down(page):
    split(page)
    page.route("**/nodes/c", lambda route: route.abort())
    os.kill(process_id(page, node_address(page, 2)), signal.SIGKILL)
    expect(page.locator("#step")).to_contain_text("Node c is not responding")
    page.get_by_role("button", name="Start over").click()
    page.unroute("**/nodes/c")
    expect_start(page)


def every_key_can_be_shown(page):
    command(page, node_address(page, 0), "MSET", *[word for number in range(30) for word in (f"key:{number}", "v")])
    page.goto(address)
    cards = page.locator('[data-node="a"] [data-key^="key:"]')
    expect(cards).to_have_count(24)
    page.get_by_role("button", name="Show more keys").click()
    expect(cards).to_have_count(30)
    expect(page.locator("#more")).to_be_hidden()


run(start_over_ends_a_netsplit, netsplit_heals_after_a_restart_of_a_node, start_over_waits_for_a_node_that_is_down,
    every_key_can_be_shown)
